using System.Text.Json;
using Skein.Data.Detection;
using Skein.Data.Images;
using Skein.Data.Prediction;
using Skein.Edge.Inputs;
using Skein.Export.Quantizing;
using Skein.Export.Verification;
using Skein.Preprocessing.Images;
using Skein.Workloads.Detection;
using Skein.Workloads.Images;

namespace Skein.Export.Models;

/// <summary>A detector's file: it takes pixels at the model's size, and returns the boxes that <see cref="BoxSelection"/> would.</summary>
/// <remarks>In int8, the two heads stay float32, and the calibration images need annotations.</remarks>
internal sealed class DetectionFormat(ModelDescription description) : TaskFormat
{
    private const string Boxes = "boxes", Scores = "scores", Classes = "classes", Candidates = "candidates";
    private const string ThresholdKey = "skein.box_threshold";

    // Below every logit, and its sigmoid is 0.
    private const float Suppressed = -1e30f;

    private static readonly string PaddedResize =
        $"resize the image to fit the input with its proportions, center it, and pad it with the value {InputCanvas.Padding}; use "
        + "antialiased bilinear filtering: Pillow's BILINEAR, or PyTorch's antialias=True";

    private readonly DetectorSpec spec = DetectionTask.SpecOf(description);
    private ModelProto? captured;
    private DetectionImages? data;

    public override bool TakesThreshold => true;

    public override bool Quantizes => true;

    private float MinScore => Threshold ?? spec.Threshold ?? BoxSelection.Threshold;

    private int Limit => BoxSelection.LimitOf(MaxBoxes ?? spec.MaxBoxes);

    private ImageShape Shape => spec.Input.Shape;

    private long Cells => Shape.Height / Detector.Stride * (Shape.Width / Detector.Stride);

    public override ModelProto Build(TrainedModel model, Dictionary<string, string> metadata) => BuildAround(Capture(model), metadata);

    public override ModelProto BuildQuantized(
        TrainedModel model, Dictionary<string, string> metadata, ModelExportOptions options, ICollection<string> notices)
    {
        var calibration = new Calibration(ReadCalibrationBatches(model, options), description.ActivationRanges)
        {
            // They cost little, and rounded logits would tie.
            FloatModules = Detector.Heads,
        };
        return BuildAround(Quantizer.Apply(Capture(model), options.Quantization, calibration, notices), metadata);
    }

    private ModelProto BuildAround(ModelProto network, Dictionary<string, string> metadata)
    {
        float min = BoxSelection.LogitOf(MinScore);
        var image = new ImageFormat(description);
        var graph = new GraphBuilder([.. image.Names, Boxes, Scores, Classes, Candidates]) { Scope = "preprocessing" };
        Value candidates = CandidateGraph.Build(image.StandardizeRows(graph), network, Shape);

        long width = BoxSelection.Edges + spec.Labels.Count, max = Math.Min(Limit, Cells * spec.Labels.Count);
        Value boxes = candidates.Slice(2, 0, BoxSelection.Edges).Op("Clip", candidates.Like(0), candidates.Like(1));
        Value logits = candidates.Slice(2, BoxSelection.Edges, width).Transpose(0, 2, 1);   // [batch, classes, cells]
        Value overlap = graph.Floats(BoxSelection.MaxOverlap);
        Value kept = boxes.Op("NonMaxSuppression", logits, graph.Ints(max), overlap, graph.Floats(min)) with { Type = DataType.Int64 };
        // The operator lists the boxes of all images together. Scattering them back gives every image the same number of places.
        Value remaining = logits.Like(Suppressed).Expand(logits.Sizes()).Op("ScatterND", kept, logits.Op("GatherND", kept));
        Value[] best = graph.Op("TopK", 2, [remaining.Reshape(0, -1), graph.Ints(max)]);
        Value place = best[1] with { Type = DataType.Int64 }, label = place / Cells, isFound = best[0] > min;
        Value chosen = graph.Op("GatherND", [boxes, (place - (label * Cells)).Unsqueeze(2)], ("batch_dims", 1));

        graph.Output(Boxes, chosen * isFound.Cast(DataType.Float).Unsqueeze(2), ModelGraph.BatchAxis, max, (long)BoxSelection.Edges);
        graph.Output(Scores, best[0].Op("Sigmoid") * isFound.Cast(DataType.Float), ModelGraph.BatchAxis, max);
        graph.Output(Classes, isFound.Where(label, label.Like(-1)), ModelGraph.BatchAxis, max);
        graph.Output(Candidates, candidates, ModelGraph.BatchAxis, Cells, width);
        metadata["labels"] = JsonSerializer.Serialize(spec.Labels);
        metadata[ThresholdKey] = JsonSerializer.Serialize(MinScore);
        metadata[ModelGraph.ImageResizeKey] = Shape.KeepsProportions ? PaddedResize : ModelGraph.ImageResize;
        return graph.Build(metadata);
    }

    // Rounding may decide which of two nearly equal boxes survives, so the two sides' boxes need not match. Instead the candidates are
    // compared with the model's, and the file's boxes must be exactly those that follow from its own candidates.
    public override ExportCheck Verify(TrainedModel model, OnnxModel export, ModelExportOptions options)
    {
        (AnnotatedImage[] images, _, string? notice) = FindImages(model, options);
        byte[] synthetic = new ImageFormat(description).Synthesize(2).Inputs.Values.Single().As<byte>();
        using DetectionPredictor original = DetectionTask.PredictorOf(model.Module, spec), exported = PredictorOf(export, owned: null);
        (double difference, int max, int capped) = (0, Limit, 0);
        var noise = CandidateGraph.ListShapes(Shape).Select(shape => (synthetic, shape));
        foreach ((byte[] pixels, ImageShape shape) in original.Decode(images).Concat(noise))
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            (float[] candidates, Box[][] boxes) = Run(export, pixels, shape);
            Box[][] expected = BoxSelection.Select(candidates, boxes.Length, spec.Labels, MinScore, Limit);
            if (pixels != synthetic) capped += boxes.Count(found => found.Length == max);
            ModelComparison.RequireEqual(Difference.Between<float>(Flatten(expected), Flatten(boxes)));
            // Noise lies outside the calibrated ranges, and says little about an approximation.
            if (pixels == synthetic && images is not [] && options.Quantization != Quantization.None) continue;
            difference = Math.Max(difference, Difference.Between<float>(DetectionTask.Run(model.Module, spec, pixels, shape), candidates));
        }

        var scoring = new PredictionOptions { Threshold = Threshold, MaxBoxes = MaxBoxes };
        OriginalAndExport<IReadOnlyDictionary<string, double>> metrics = AnnotatedImage.HasObjects(images)
            ? new(original.Score(images, scoring).Metrics, exported.Score(images, scoring).Metrics)
            : new(new Dictionary<string, double>(), new Dictionary<string, double>());
        return new(
            difference, images.Length, metrics, TimedRows: 2,
            () => BoxSelection.Select(DetectionTask.Run(model.Module, spec, synthetic, Shape), 2, spec.Labels, MinScore, Limit),
            () => Run(export, synthetic, Shape))
        {
            Notices = notice is not null ? [notice] : capped > 0 ? [BoxSelection.DescribeLimit(capped, images.Length, max)] : [],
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
        bool isChosenByUser = isLimited && places != spec.MaxBoxes;
        return new(spec, Detect, owned) { MaxBoxes = isChosenByUser ? places : null };

        Box[][] Detect(byte[] pixels, ImageShape shape, float? threshold, int max)
        {
            (float[] candidates, Box[][] boxes) = Run(export, pixels, shape);
            if (isLimited && max > places && boxes.Any(found => found.Length == places))
            {
                threshold ??= export.ReadMetadata(ThresholdKey, static value => (float?)value) ?? throw new ArgumentException(
                    $"{export.Name} does not record its threshold: for more than {places} boxes, pass --threshold or export it again");
            }

            return threshold is null
                ? Array.ConvertAll(boxes, found => found[..Math.Min(max, found.Length)])
                : BoxSelection.Select(candidates, boxes.Length, spec.Labels, threshold, max);
        }
    }

    private ModelProto Capture(TrainedModel model)
    {
        var image = new ImageFormat(description);
        var detector = (Detector)model.Module;
        var options = new OnnxExportOptions { DynamicAxes = image.DynamicAxes, Forward = inputs => detector.RunHeads(inputs[0]) };
        captured ??= ModelCapture.Run(detector, [image.Synthesize(2).Features()], options).Model;
        return captured;
    }

    private DetectionImages FindImages(TrainedModel model, ModelExportOptions options) =>
        data ??= DetectionImages.Find(model.Folder, spec, options);

    private IEnumerable<OnnxTensor[]> ReadCalibrationBatches(TrainedModel model, ModelExportOptions options)
    {
        AnnotatedImage[] images = FindImages(model, options).Calibrating;
        if (images is [])
        {
            throw new InvalidDataException(
                "int8 needs images to calibrate on, but the run's data is not available: pass annotated ones as --calibration-data, or "
                + "use --quantize fp16");
        }

        foreach (AnnotatedImage image in images) yield return Read(image);

        OnnxTensor[] Read(AnnotatedImage image)
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            using var scope = NewDisposeScope();
            Tensor pixels = empty([1, Shape.Height, Shape.Width, Shape.Channels], uint8);
            image.Read(Shape, pixels.bytes);
            return [OnnxFormat.ToRuntime(ImageDataset.Standardize(pixels, spec.Input))];
        }
    }

    /// <exception cref="InvalidDataException">The file's graph does not match its metadata.</exception>
    private (float[] Candidates, Box[][] Boxes) Run(OnnxModel export, byte[] pixels, ImageShape shape)
    {
        int count = pixels.Length / Shape.Length;
        var input = new PixelInput(Shape.Height, Shape.Width, Shape.Channels);
        IReadOnlyDictionary<string, OnnxTensor> outputs = export.Run(input.ToTensors(pixels, swapsSides: shape != Shape));
        if (outputs.GetValueOrDefault(Candidates)?.Values is not float[] candidates
            || candidates.Length != count * Cells * (BoxSelection.Edges + spec.Labels.Count))
        {
            throw new InvalidDataException($"{export.Name} lacks the '{Candidates}' that its metadata describes: export it again");
        }

        // An image of one pixel that fills the input leaves the boxes in fractions of it.
        ScanTransform filling = input.Canvas.Plan(VoxelOrder.OfPicture((1, 1)));
        var objects = EdgeDetector.ReadBoxes(export.Name, outputs, count, spec.Labels, filling, size: (1, 1));
        return (candidates, [.. objects.Select(static found => found.Select(
            static box => new Box(box.Label, box.X, box.Y, box.X + box.Width, box.Y + box.Height, box.Score)).ToArray())]);
    }
}
