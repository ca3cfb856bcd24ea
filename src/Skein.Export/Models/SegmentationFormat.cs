using System.Text.Json;
using Onnx;
using Skein.Data.Prediction;
using Skein.Data.Segmentation;
using Skein.Edge;
using Skein.Export.Capture;
using Skein.Export.Graphs;
using Skein.Export.Verification;
using Skein.Workloads;
using Skein.Workloads.Images;
using Skein.Workloads.Segmentation;
using Skein.Workloads.Tasks;

namespace Skein.Export.Models;

/// <summary>A segmenter's file: it takes slices at the model's size, each with its neighbors, and returns their logits.</summary>
internal sealed class SegmentationFormat(ModelDescription description) : TaskFormat
{
    private const int MostPhotos = 100, MostVolumes = 10, SyntheticSlices = 2;

    private readonly SegmenterSpec spec = SegmentationTask.SpecOf(description);

    private ImageFormat Input => field ??= new(description, spec.Input with { Shape = spec.Stack });

    public override ModelProto Build(TrainedModel model, Dictionary<string, string> metadata)
    {
        Batch example = Input.Synthesize(SyntheticSlices);
        ModelProto network = ModelCapture.Run(model.Module, [example.Features()], new() { DynamicAxes = Input.DynamicAxes }).Model;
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
        (MaskedImage[] all, string? notice) = FindImages(model, options.CalibrationData);
        int most = spec.Neighbors > 0 ? MostVolumes : MostPhotos;
        MaskedImage[] images = [.. TensorFormat.Spread(all.Length, most).Select(index => all[index])];
        byte[] synthetic = Input.Synthesize(SyntheticSlices).Inputs.Values.Single().As<byte>();
        Func<byte[], float[]> runExport = new EdgeSegmenter(export).ComputeLogits;
        using var original = new SegmentationPredictor(spec, RunOriginal);
        double difference = 0;
        using var exported = new SegmentationPredictor(spec, RunBoth);

        RunBoth(synthetic);
        var metrics = new OriginalAndExport<IReadOnlyDictionary<string, double>>(Measure(original), Measure(exported));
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

        IReadOnlyDictionary<string, double> Measure(SegmentationPredictor predictor) =>
            images is [] ? new Dictionary<string, double>() : predictor.Summarize(predictor.Compare(images, new())).Metrics;
    }

    public override Predictor CreatePredictor(OnnxModel export) =>
        new SegmentationPredictor(spec, new EdgeSegmenter(export).ComputeLogits, export);

    private (MaskedImage[] Images, string? Notice) FindImages(TrainedModel model, string? given)
    {
        if (given is not null) return (MaskedImages.ListScored(given, skipBad: false, static _ => { }, spec), null);
        try
        {
            var run = TaskOptions.OfRun(model.Folder);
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
