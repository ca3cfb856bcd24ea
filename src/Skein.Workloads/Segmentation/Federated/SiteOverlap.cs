using Skein.Data.Segmentation;

namespace Skein.Workloads.Segmentation.Federated;

/// <summary>Scores a segmenter on the slices that <see cref="PartyMasks"/> has encoded. No result names or shows an image.</summary>
internal static class SiteOverlap
{
    /// <summary>Returns the pooled score. Its sums are those of <see cref="MaskOverlap"/>, and then the loss.</summary>
    /// <remarks>It has no blocks for a jackknife, because with a few volumes at each site, a block would be one patient.</remarks>
    public static FederatedScore CreateSums(SegmenterSpec spec) =>
        new(new MaskOverlap(spec.Classes.Labels).Sums.Length + 1, Sum, Finish) { ListClasses = ListClasses };

    /// <summary>Returns the score of one party, with intervals.</summary>
    public static TaskScore Score(ScoreContext context)
    {
        using SegmentationPredictor predictor = CreatePredictor(context);
        MaskOverlap[] results = Compare(predictor, context);
        return predictor.Summarize(results, FederatedScore.CollectKeys(context, results.Length));
    }

    private static double[] Sum(ScoreContext context)
    {
        using SegmentationPredictor predictor = CreatePredictor(context);
        var total = MaskOverlap.Sum(context.Description.Labels, Compare(predictor, context));
        return [.. total.Sums, FederatedScore.SumLosses(context, SegmentationLoss.Of)];
    }

    private static TaskScore Finish(ModelDescription description, long slices, double[] sums)
    {
        var total = new MaskOverlap(description.Labels);
        total.Add(sums);
        TaskScore score = total.ToScore(slices > total.Volumes ? "volumes" : "images");
        score.Loss = sums[^1] / slices;
        return score;
    }

    private static IEnumerable<(int Row, int Class)> ListClasses(InMemoryDataset rows)
    {
        MaskClasses classes = GetStore(rows).Spec.Classes;
        return from one in ListImages(rows)
               let mask = one.Image.ReadClasses(classes)
               from label in Enumerable.Range(1, classes.Count - 1)
               where mask.AsSpan().Contains((byte)label)
               select (one.FirstRow, label);
    }

    private static SegmentationPredictor CreatePredictor(ScoreContext context) =>
        SegmentationTask.PredictorOf(context.Model, SegmentationTask.SpecOf(context.Description));

    private static MaskOverlap[] Compare(SegmentationPredictor predictor, ScoreContext context) =>
        predictor.Compare([.. ListImages((InMemoryDataset)context.Rows).Select(static one => one.Image)], new());

    private static SliceStore GetStore(InMemoryDataset rows) => ((SegmentationDataset)rows.Source!).Store;

    private static IEnumerable<(int FirstRow, MaskedImage Image)> ListImages(InMemoryDataset rows)
    {
        SliceStore store = GetStore(rows);
        return rows.ListSourceSamples().Select((slice, row) => (Row: row, Place: store.Locate(slice)))
            .Where(static one => one.Place.Slice == 0)
            .Select(one => (one.Row, store.Images[one.Place.Image]));
    }
}
