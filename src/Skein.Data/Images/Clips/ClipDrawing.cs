using System.Buffers;
using Skein.Core.Files;
using Skein.Data.Prediction;
using Skein.Preprocessing.Images;
using Skein.Preprocessing.Video;

namespace Skein.Data.Images.Clips;

/// <summary>Writes a copy of a clip with a model's results drawn on each frame.</summary>
internal static class ClipDrawing
{
    /// <summary>Writes the clip, which appears only when it is complete, and returns its number of frames.</summary>
    /// <param name="data">One clip.</param>
    /// <param name="output">An MP4 file.</param>
    /// <param name="options">The caller's options.</param>
    /// <param name="shape">The model's input.</param>
    /// <param name="labels">Its classes.</param>
    /// <param name="predict">Maps the model's input and the frame's size to the results, best first. Must be thread-safe.</param>
    public static long Write(
        string data, string output, PredictionOptions options, ImageShape shape, IReadOnlyList<string> labels,
        Func<byte[], (int Height, int Width), FrameMark[]> predict)
    {
        if (ClipSet.Find(data, options) is not { Files: [var file] } clips)
        {
            throw new ArgumentException($"the output {output} is a clip, so the data must be one clip: name one, or write a .csv file");
        }

        CheckOutput(file, output);
        using var painter = new FramePainter(labels);
        using var writer = new ClipWriter(output, options.CancellationToken);
        long count = 0;
        foreach ((DecodedFrame frame, byte[] rgba, FrameMark[] marks) in Predictor.InOrder(clips.ReadFrames(file).Select(Plan), options))
        {
            painter.Draw(rgba, frame.Format, marks);
            writer.Write(rgba, frame.Format, frame.Time);
            ArrayPool<byte>.Shared.Return(rgba);
            count++;
        }

        writer.Complete();
        clips.Conclude();
        if (painter.UnprintableLabel is { } label)
        {
            options.Notify(NoticeCode.MissingFont, $"no installed font can draw the label '{label}': install one, such as Noto Sans");
        }

        return count;

        // Frames go one by one, because each is held at its full size until it is drawn.
        Func<(int, (DecodedFrame, byte[], FrameMark[]))> Plan(DecodedFrame frame)
        {
            var pixels = new byte[shape.Length];
            ClipSet.Fit(frame, shape, pixels);
            byte[] rgba = ArrayPool<byte>.Shared.Rent(frame.Format.Height * frame.Format.Width * RgbaPixels.Rgba);
            RgbaPixels.Expand(frame.Pixels, RgbaPixels.Rgb, rgba);
            return () => (1, (frame, rgba, predict(pixels, frame.Format.Size)));
        }
    }

    private static void CheckOutput(string input, string output)
    {
        if (!LocalPath.Checked(output).EndsWith(".mp4", StringComparison.OrdinalIgnoreCase) || Directory.Exists(output))
        {
            throw new ArgumentException($"a clip cannot be written to {output}: name a file that ends in .mp4");
        }

        if (LocalPath.IsSame(input, output)) throw new ArgumentException($"the output {output} is the input: choose another file");
    }
}
