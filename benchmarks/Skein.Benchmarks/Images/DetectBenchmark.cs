using System.CommandLine;
using System.Diagnostics;
using System.Text.Json;
using Skein.Edge;
using Skein.Preprocessing.Images;

namespace Skein.Benchmarks.Images;

/// <summary>Times an exported detector on one thread, for <c>benchmarks/images/video.py</c>.</summary>
internal static class DetectBenchmark
{
    private const int Calls = 300, WarmUpFrames = 50;

    public static Command Command()
    {
        var model = new Argument<string>("MODEL") { Description = "An exported detector" };
        var clip = new Argument<string>("CLIP");
        var oneFrame = new Option<bool>("--one-frame") { Description = "Compare Detect on the first frame with the network alone" };
        var command = new Command("detect", "The speed of EdgeDetector on a clip") { model, clip, oneFrame };
        command.SetAction(async (parsed, _) =>
        {
            string path = parsed.GetRequiredValue(model);
            var source = VideoSource.FromFile(parsed.GetRequiredValue(clip));
            object result = await (parsed.GetValue(oneFrame) ? TimeFrameAsync(path, source) : TimeClipAsync(path, source));
            Console.WriteLine(JsonSerializer.Serialize(result));
        });
        return command;
    }

    private static async Task<object> TimeClipAsync(string model, VideoSource source)
    {
        using var detector = EdgeDetector.Open(model, threads: 1);
        await foreach (VideoFrame frame in source.ReadFramesAsync().Take(WarmUpFrames)) detector.Detect(frame);
        long start = Stopwatch.GetTimestamp();
        long frames = 0, boxes = 0;
        await foreach (VideoFrame frame in source.ReadFramesAsync())
        {
            boxes += detector.Detect(frame).Count;
            frames++;
        }

        return new { fps = frames / Stopwatch.GetElapsedTime(start).TotalSeconds, boxes };
    }

    private static async Task<object> TimeFrameAsync(string model, VideoSource source)
    {
        using var detector = EdgeDetector.Open(model, threads: 1);
        using var network = OnnxModel.Open(model, threads: 1);
        VideoFrame frame = await source.ReadFramesAsync().FirstAsync();
        int height = (int)network.Inputs[0].Shape[1];
        int width = (int)network.Inputs[0].Shape[2];
        var pixels = new byte[height * width * 3];
        BilinearResize.Fit(frame.Pixels.Span, frame.Height, frame.Width, range: null, pixels, height, width);
        Dictionary<string, OnnxTensor> inputs = new() { ["image"] = new(pixels, 1, height, width, 3) };
        List<double> whole = [], alone = [];
        for (int call = 0; call < Calls; call++)
        {
            whole.Add(Time(() => detector.Detect(frame.Pixels.Span, frame.Height, frame.Width)));
            alone.Add(Time(() => network.Run(inputs)));
        }

        double detect = whole.Order().ElementAt(Calls / 2);
        return new { detect, network = alone.Order().ElementAt(Calls / 2), fastest = whole.Min() / alone.Min() };
    }

    private static double Time(Action work)
    {
        long start = Stopwatch.GetTimestamp();
        work();
        return Stopwatch.GetElapsedTime(start).TotalMilliseconds;
    }
}
