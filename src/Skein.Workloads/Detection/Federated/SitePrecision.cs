using Skein.Data.Detection;

namespace Skein.Workloads.Detection.Federated;

/// <summary>Scores a detector on the images that <see cref="PartyBoxes"/> has encoded. No result names or shows an image.</summary>
internal static class SitePrecision
{
    // Fewer validation objects would set the threshold by chance.
    private const int FewestObjects = 10;

    /// <summary>Returns the pooled score. Its sums are those of a <see cref="BoxHistogram"/>, and then the loss.</summary>
    public static FederatedScore CreateSums(DetectorSpec spec, Func<Tensor, Tensor, Tensor> loss)
    {
        var histogram = new BoxHistogram(spec.Labels);
        return new(histogram.Length + 1, Sum, Finish)
        {
            Counts = histogram.Length,
            ListClasses = rows => ListClasses(rows, spec),
            Threshold = CreateThreshold(new(spec.Labels, overlaps: 1)),
        };

        double[] Sum(ScoreContext context) => [.. histogram.Count(Match(context)), FederatedScore.SumLosses(context, loss)];

        TaskScore Finish(ModelDescription description, long images, double[] sums) => new(images, histogram.ComputeMetrics(sums))
        {
            Unit = "images",
            BoxThreshold = DetectionTask.SpecOf(description).Threshold,
            Loss = sums[^1] / images,
            Doubts = DetectionPredictor.WarnOfScarceClasses(spec.Labels, histogram.ListObjects(sums)) is { } scarce ? [scarce] : [],
        };
    }

    /// <summary>Returns the images of a party's rows.</summary>
    public static AnnotatedImage[] ListImages(InMemoryDataset rows)
    {
        AnnotatedImage[] all = ((DetectionDataset)rows.Source!).Images;
        return Array.ConvertAll(rows.ListSourceSamples(), sample => all[sample]);
    }

    private static FederatedThreshold CreateThreshold(BoxHistogram histogram) => new(
        histogram.Length,
        Count: context => histogram.Count(Match(context)),
        AreTooFew: counts => histogram.ListObjects(counts).Sum(static one => one.Objects) < FewestObjects,
        histogram.ChooseThreshold,
        ApplyThreshold);

    private static ModelDescription ApplyThreshold(ModelDescription description, float threshold)
    {
        DetectorSpec spec = DetectionTask.SpecOf(description) with { Threshold = threshold };
        return description with { Preprocessing = spec.ToJson() };
    }

    private static AveragePrecision Match(ScoreContext context)
    {
        using DetectionPredictor predictor = DetectionTask.PredictorOf(context.Model, DetectionTask.SpecOf(context.Description));
        AnnotatedImage[] images = ListImages((InMemoryDataset)context.Rows);
        var matched = new AveragePrecision();
        foreach ((AnnotatedImage image, Box[] found) in images.Zip(predictor.FindAll(images, new()))) matched.Add(image.Boxes, found);
        return matched;
    }

    private static IEnumerable<(int Row, int Class)> ListClasses(InMemoryDataset rows, DetectorSpec spec)
    {
        Dictionary<string, int> classes = spec.IndexLabels();
        return ListImages(rows).SelectMany((image, row) => image.Boxes.Select(box => (row, classes[box.Label])));
    }
}
