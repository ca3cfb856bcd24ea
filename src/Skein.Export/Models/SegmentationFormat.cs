using System.Text.Json;
using Skein.Core.Memory;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Data.Segmentation;
using Skein.Export.Verification;
using Skein.Training.LibTorch;
using Skein.Workloads.Images;
using Skein.Workloads.Segmentation;
using Skein.Workloads.Tasks;

namespace Skein.Export.Models;

/// <summary>A segmenter's file: it takes slices at the model's size, each with its neighbors, and returns their logits.</summary>
internal sealed class SegmentationFormat(ModelDescription description) : TaskFormat
{
    private const int MaxPhotos = 100, MaxVolumes = 10, SyntheticSlices = 1, TracedSlices = 2;

    private readonly SegmenterSpec spec = SegmentationTask.SpecOf(description);

    private ImageFormat Input => field ??= new(description, spec.Input with { Shape = spec.Stack });

    public override ModelProto Build(TrainedModel model, Dictionary<string, string> metadata)
    {
        // Tracing keeps every activation, so it takes small slices. Verify then checks the graph at the real size.
        long[] traced = [TracedSlices, spec.Stack.Channels, UNet.ShrinkSide(spec.Stack.Height), UNet.ShrinkSide(spec.Stack.Width)];
        using var random = new Generator(0);
        using Tensor example = randn(traced, generator: random);
        ModelProto network = ModelCapture.Run(model.Module, [example], new() { DynamicAxes = Input.DynamicAxes }).Model;
        var graph = new GraphBuilder([.. Input.Names, EdgeSegmenter.Logits]) { Scope = "preprocessing" };
        Value logits = graph.Inline(network, Input.Preprocess(graph))[0];
        long[] shape = [spec.Classes.Count, spec.Stack.Height, spec.Stack.Width];
        graph.Output(EdgeSegmenter.Logits, logits, [ModelGraph.BatchAxis, .. shape.Cast<object>()]);
        metadata["labels"] = JsonSerializer.Serialize(spec.Classes.Labels);
        metadata[ModelGraph.ImageResizeKey] = ModelGraph.ImageResize;
        return graph.Build(metadata);
    }

    // Rounding may decide a pixel between two classes, so the logits are compared, and the masks only by their metrics.
    public override ExportCheck Verify(TrainedModel model, OnnxModel export, ModelExportOptions options)
    {
        // The tuned allocator would keep the activations of whole slices while ONNX Runtime allocates its own.
        if (ProcessTuning.IsOn) NativePages.ReturnLargeBlocks();
        (MaskedImage[] all, string? notice) = FindImages(model, options);
        int max = spec.Neighbors > 0 ? MaxVolumes : MaxPhotos;
        MaskedImage[] images = [.. TensorFormat.Spread(all.Length, max).Select(index => all[index] with { Grid = spec.Grid })];
        byte[] synthetic = Input.Synthesize(SyntheticSlices).Inputs.Values.Single().As<byte>();
        Func<byte[], float[]> runExport = new EdgeSegmenter(export).ComputeLogits;
        using var original = new SegmentationPredictor(spec, RunOriginal);
        double difference = 0;
        using var exported = new SegmentationPredictor(spec, RunBoth);

        RunBoth(synthetic);
        var metrics = new OriginalAndExport<IReadOnlyDictionary<string, double>>(Measure(original, "model"), Measure(exported, "export"));
        return new(difference, images.Length, metrics, SyntheticSlices, () => RunOriginal(synthetic), () => runExport(synthetic))
        {
            Notices = notice is null ? [] : [notice],
        };

        float[] RunOriginal(byte[] pixels)
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            return SegmentationTask.Run(model.Module, spec, pixels);
        }

        float[] RunBoth(byte[] pixels)
        {
            float[] logits = runExport(pixels);
            difference = Math.Max(difference, Difference.Between<float>(RunOriginal(pixels), logits));
            return logits;
        }

        IReadOnlyDictionary<string, double> Measure(SegmentationPredictor predictor, string name)
        {
            if (images is []) return new Dictionary<string, double>();
            var progress = new ImageProgress(options.Progress, done => $"scoring the {name}: {done} of {images.Length}");
            // One thread does all of it, because each has a heap of its own.
            MaskOverlap[] results = Array.ConvertAll(images, one => progress.Count(() => CaseReader.Read(one, predictor.MeasureOverlap)));
            return predictor.Summarize(results).Metrics;
        }
    }

    public override Predictor CreatePredictor(OnnxModel export) =>
        new SegmentationPredictor(spec, new EdgeSegmenter(export).ComputeLogits, export);

    private (MaskedImage[] Images, string? Notice) FindImages(TrainedModel model, ModelExportOptions options)
    {
        if (options.CalibrationData is { } given) return (MaskedImages.ListScored(given, skipBad: false, static _ => { }, spec), null);
        try
        {
            TaskOptions run = ExportData.ReadRun(model.Folder) with { ImageProgress = options.Progress };
            if (run.Data == "") return ([], ExportData.NoticeOfMissingData(null));
            var data = PreparedSegmentation.Open(run.Data, ImageSettings.Of(run), spec);
            if (data.Spec.Classes.Count != spec.Classes.Count) throw new InvalidDataException($"{run.Data} has changed since the training");
            return (data.Scored, null);
        }
        catch (Exception error) when (ExportData.IsUnreadable(error))
        {
            return ([], ExportData.NoticeOfMissingData(error));
        }
    }
}
