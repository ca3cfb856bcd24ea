using System.Text.Json;
using Onnx;
using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Edge;
using Skein.Export.Capture;
using Skein.Export.Graphs;
using Skein.Export.Verification;
using Skein.Workloads;
using Skein.Workloads.Detection;
using Skein.Workloads.Tasks;

namespace Skein.Export.Models;

/// <summary>A detector's file: it takes pixels at the model's size, and returns the boxes that <see cref="BoxSelection"/> would.</summary>
internal sealed class DetectionFormat(ModelDescription description) : TaskFormat
{
    private const string Boxes = "boxes", Scores = "scores", Classes = "classes", Candidates = "candidates";
    private const string ThresholdKey = "skein.box_threshold";
    private const int MostImages = 500;

    // Below every logit, and its sigmoid is 0.
    private const float Suppressed = -1e30f;

    private readonly DetectorSpec spec = DetectionTask.SpecOf(description);

    public override bool TakesThreshold => true;

    private ImageShape Shape => spec.Input.Shape;

    private long Cells => Shape.Height / Detector.Stride * (Shape.Width / Detector.Stride);

    public override ModelProto Build(TrainedModel model, Dictionary<string, string> metadata)
    {
        float least = BoxSelection.LogitOf(Threshold);
        var image = new ImageFormat(description);
        ModelProto network =
            ModelCapture.Run(model.Module, [image.Synthesize(2).Features()], new() { DynamicAxes = image.DynamicAxes }).Model;
        var graph = new GraphBuilder([.. image.Names, Boxes, Scores, Classes, Candidates]) { Scope = "preprocessing" };
        Value candidates = graph.Inline(network, image.Preprocess(graph))[0];

        graph.Scope = "decoding";
        long width = BoxSelection.Edges + spec.Labels.Count, most = Math.Min(BoxSelection.LimitOf(MaxBoxes), Cells * spec.Labels.Count);
        Value boxes = candidates.Slice(2, 0, BoxSelection.Edges).Op("Clip", candidates.Like(0), candidates.Like(1));
        Value logits = candidates.Slice(2, BoxSelection.Edges, width).Transpose(0, 2, 1);   // [batch, classes, cells]
        Value overlap = graph.Floats(BoxSelection.MostOverlap);
        Value kept = boxes.Op("NonMaxSuppression", logits, graph.Ints(most), overlap, graph.Floats(least)) with { Type = DataType.Int64 };
        // The operator lists the boxes of all images together. Scattering them back gives every image the same number of places.
        Value remaining = logits.Like(Suppressed).Expand(logits.Sizes()).Op("ScatterND", kept, logits.Op("GatherND", kept));
        Value[] best = graph.Op("TopK", 2, [remaining.Reshape(0, -1), graph.Ints(most)]);
        Value place = best[1] with { Type = DataType.Int64 }, label = place / Cells, isFound = best[0] > least;
        Value chosen = graph.Op("GatherND", [boxes, (place - (label * Cells)).Unsqueeze(2)], ("batch_dims", 1));

        graph.Output(Boxes, chosen * isFound.Cast(DataType.Float).Unsqueeze(2), ModelGraph.BatchAxis, most, (long)BoxSelection.Edges);
        graph.Output(Scores, best[0].Op("Sigmoid") * isFound.Cast(DataType.Float), ModelGraph.BatchAxis, most);
        graph.Output(Classes, isFound.Where(label, label.Like(-1)), ModelGraph.BatchAxis, most);
        graph.Output(Candidates, candidates, ModelGraph.BatchAxis, Cells, width);
        metadata["labels"] = JsonSerializer.Serialize(spec.Labels);
        metadata[ThresholdKey] = JsonSerializer.Serialize(Threshold ?? BoxSelection.Threshold);
        metadata[ModelGraph.ImageResizeKey] = ModelGraph.ImageResize;
        return graph.Build(metadata);
    }

    // Rounding may decide which of two nearly equal boxes survives, so the two sides' boxes need not match. Instead the candidates are
    // compared with the model's, and the file's boxes must be exactly those that follow from its own candidates.
    public override ExportCheck Verify(TrainedModel model, OnnxModel export, ModelExportOptions options)
    {
        (AnnotatedImage[] all, string? notice) = FindImages(model, options.CalibrationData);
        AnnotatedImage[] images = [.. TensorFormat.Spread(all.Length, MostImages).Select(index => all[index])];
        byte[] synthetic = new ImageFormat(description).Synthesize(2).Inputs.Values.Single().As<byte>();
        using DetectionPredictor original = DetectionTask.PredictorOf(model.Module, spec), exported = PredictorOf(export, owned: null);
        (double difference, int most, int capped) = (0, BoxSelection.LimitOf(MaxBoxes), 0);
        foreach (byte[] pixels in original.Decode(images).Append(synthetic))
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            (float[] candidates, Box[][] boxes) = Run(export, pixels);
            Box[][] expected = BoxSelection.Select(candidates, boxes.Length, spec.Labels, Threshold, MaxBoxes);
            if (pixels != synthetic) capped += boxes.Count(found => found.Length == most);
            difference = Math.Max(difference, Math.Max(
                Difference.Between<float>(DetectionTask.Run(model.Module, spec, pixels), candidates),
                Difference.Between<float>(Flatten(expected), Flatten(boxes))));
        }

        var scoring = new PredictionOptions { MaxBoxes = MaxBoxes };
        OriginalAndExport<IReadOnlyDictionary<string, double>> metrics = AnnotatedImage.HasObjects(images)
            ? new(original.Score(images, scoring with { Threshold = Threshold }).Metrics, exported.Score(images, scoring).Metrics)
            : new(new Dictionary<string, double>(), new Dictionary<string, double>());
        return new(
            difference, images.Length, metrics, TimedRows: 2,
            () => BoxSelection.Select(DetectionTask.Run(model.Module, spec, synthetic), 2, spec.Labels, Threshold, MaxBoxes),
            () => Run(export, synthetic))
        {
            Notices = notice is not null ? [notice] : capped > 0 ? [BoxSelection.DescribeLimit(capped, images.Length, most)] : [],
        };

        float[] Flatten(Box[][] boxes)
        {
            Dictionary<string, int> classes = spec.IndexLabels();
            return [.. boxes.SelectMany(one => one.SelectMany(Values).Prepend(one.Length))];

            float[] Values(Box box) => [classes[box.Label], box.Score, box.Left, box.Top, box.Right, box.Bottom];
        }
    }

    public override Predictor CreatePredictor(OnnxModel export) => PredictorOf(export, export);

    private DetectionPredictor PredictorOf(OnnxModel export, IDisposable? owned)
    {
        int places = new EdgeDetector(export).MaxBoxes;
        // A small grid has fewer candidates than the limit.
        bool isLimited = places < Cells * spec.Labels.Count;
        return new(spec, Detect, owned) { MostBoxes = isLimited ? places : int.MaxValue };

        Box[][] Detect(byte[] pixels, float? threshold, int most)
        {
            (float[] candidates, Box[][] boxes) = Run(export, pixels);
            if (isLimited && most > places && boxes.Any(found => found.Length == places))
            {
                threshold ??= export.ReadMetadata(ThresholdKey, static value => (float?)value) ?? throw new ArgumentException(
                    $"{export.Name} does not record its threshold: for more than {places} boxes, pass --threshold or export it again");
            }

            return threshold is null
                ? Array.ConvertAll(boxes, found => found[..Math.Min(most, found.Length)])
                : BoxSelection.Select(candidates, boxes.Length, spec.Labels, threshold, most);
        }
    }

    private (AnnotatedImage[] Images, string? Notice) FindImages(TrainedModel model, string? given)
    {
        if (given is not null) return (AnnotatedImages.OpenHeldOut(given, skipBad: false, static _ => { }), null);
        try
        {
            var run = TaskOptions.OfRun(model.Folder);
            if (run.Data == "") return ([], ExportData.NoticeOfMissingData(null));
            var data = new PreparedDetection(run.Data, DetectionTask.SettingsOf(run) with { CacheBytes = 0 }, spec);
            return (data.Test.Length > 0 ? data.Test : data.Validation, null);
        }
        catch (Exception error) when (ExportData.IsUnreadable(error))
        {
            return ([], ExportData.NoticeOfMissingData(error));
        }
    }

    /// <exception cref="InvalidDataException">The file's graph does not match its metadata.</exception>
    private (float[] Candidates, Box[][] Boxes) Run(OnnxModel export, byte[] pixels)
    {
        int count = pixels.Length / Shape.Length;
        IReadOnlyDictionary<string, OnnxTensor> outputs =
            export.Run(new Dictionary<string, OnnxTensor> { ["image"] = new(pixels, count, Shape.Height, Shape.Width, Shape.Channels) });
        if (outputs.GetValueOrDefault(Candidates)?.Values is not float[] candidates
            || candidates.Length != count * Cells * (BoxSelection.Edges + spec.Labels.Count))
        {
            throw new InvalidDataException($"{export.Name} lacks the '{Candidates}' that its metadata describes: export it again");
        }

        return (candidates, [.. EdgeDetector.ReadBoxes(export.Name, outputs, count, spec.Labels, 1, 1).Select(static found => found.Select(
            static box => new Box(box.Label, box.X, box.Y, box.X + box.Width, box.Y + box.Height, box.Score)).ToArray())]);
    }
}
