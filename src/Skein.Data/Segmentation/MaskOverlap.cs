using System.Runtime.CompilerServices;
using Skein.Data.Prediction;

namespace Skein.Data.Segmentation;

/// <summary>
/// Dice and IoU as sums over volumes, which ranks and sites can add. As in nnU-Net, a class is averaged over the volumes whose true
/// or predicted mask has it, and the classes then count equally. The baseline marks every pixel with the class. Not thread-safe.
/// </summary>
/// <param name="labels">The classes, the background first.</param>
internal sealed class MaskOverlap(IReadOnlyList<string> labels)
{
    public const string DiceName = "dice", IouName = "iou";

    private const int Blocks = 20;

    // The sums of a class. Each pair is Dice and IoU.
    private const int Counted = 0, Present = 1, ModelPair = 2, BaselinePair = 4, Fields = 6;

    /// <summary>The sums of each foreground class, and then the number of volumes. A volume adds at most 1 to each.</summary>
    public double[] Sums { get; } = new double[((labels.Count - 1) * Fields) + 1];

    public long Volumes => (long)Math.Round(Sums[^1]);

    /// <summary>The mean over the classes; 1 if neither the truth nor the prediction marks anything.</summary>
    public double Dice => Measure(ModelPair, Counted)[DiceName];

    /// <summary>The classes that are marked anywhere, each with the number of volumes that truly have it.</summary>
    public IEnumerable<(string Label, long Volumes, double Dice, double Iou)> ByClass => Average(ModelPair, Counted);

    /// <summary>Returns the total of some results.</summary>
    public static MaskOverlap Sum(IReadOnlyList<string> labels, IEnumerable<MaskOverlap> parts)
    {
        var total = new MaskOverlap(labels);
        foreach (MaskOverlap part in parts) total.Add(part.Sums);
        return total;
    }

    /// <summary>Adds the <see cref="Sums"/> of other volumes.</summary>
    public void Add(ReadOnlySpan<double> sums)
    {
        for (int at = 0; at < Sums.Length; at++) Sums[at] += sums[at];
    }

    /// <summary>Adds one volume, given the class of each of its pixels.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(ReadOnlySpan<byte> truth, ReadOnlySpan<byte> predicted)
    {
        var counts = new (long True, long Predicted, long Both)[labels.Count];
        for (int at = 0; at < truth.Length; at++)
        {
            if (truth[at] == MaskClasses.Ignored) continue;
            counts[truth[at]].True++;
            counts[predicted[at]].Predicted++;
            if (truth[at] == predicted[at]) counts[truth[at]].Both++;
        }

        Sums[^1]++;
        long pixels = counts.Sum(static count => count.True);
        for (int label = 1; label < labels.Count; label++)
        {
            (long actual, long found, long both) = counts[label];
            if (actual + found == 0) continue;
            Span<double> own = Sums.AsSpan((label - 1) * Fields, Fields);
            own[Counted]++;
            if (actual > 0) own[Present]++;
            AddPair(own[ModelPair..], both, actual + found);
            AddPair(own[BaselinePair..], actual, actual + pixels);
        }

        static void AddPair(Span<double> pair, double shared, double sizes)
        {
            pair[0] += 2 * shared / sizes;
            pair[1] += shared / (sizes - shared);
        }
    }

    /// <summary>Returns the metrics of the model and the baseline.</summary>
    /// <param name="unit">The plural noun for a volume.</param>
    /// <param name="independent">Independent parts of these sums, for the intervals; or null.</param>
    public TaskScore ToScore(string unit, IEnumerable<MaskOverlap>? independent = null)
    {
        PairedMetrics metrics = MeasureBoth();
        var dealt = (independent ?? []).Index().GroupBy(static one => one.Index % Blocks, static one => one.Item);
        MaskOverlap[] blocks = [.. dealt.Select(block => Sum(labels, block))];
        PairedMetrics[] withoutEach = Array.ConvertAll(blocks, block => Sum(labels, blocks.Except([block])).MeasureBoth());
        string[] absent = [.. labels.Skip(1).Except(from one in ByClass where one.Volumes > 0 select one.Label)];
        string warning = $"no scored mask has {NameLookup.List(absent)}, so the metrics cannot show that it is found: add {unit}";
        return new(Volumes, metrics.Model)
        {
            Unit = unit,
            Baseline = "marking every pixel",
            BaselineMetrics = metrics.Baseline,
            Intervals = MetricIntervals.Jackknife(metrics.Model, [.. withoutEach.Select(static one => one.Model)], [.. metrics.Model.Keys]),
            Comparison = BaselineComparison.Of(metrics)?.WithJackknife(new(withoutEach, Volumes)),
            Doubts = absent is [] ? [] : [new(NoticeCode.FewHeldOut, warning)],
        };
    }

    private PairedMetrics MeasureBoth() => new(Measure(ModelPair, Counted), Measure(BaselinePair, Present));

    private IEnumerable<(string Label, long Volumes, double Dice, double Iou)> Average(int pair, int divisor) =>
        from label in Enumerable.Range(1, labels.Count - 1)
        let own = new ArraySegment<double>(Sums, (label - 1) * Fields, Fields)
        where Math.Round(own[divisor]) > 0
        select (labels[label], (long)Math.Round(own[Present]), own[pair] / own[divisor], own[pair + 1] / own[divisor]);

    private OrderedDictionary<string, double> Measure(int pair, int divisor)
    {
        var classes = Average(pair, divisor).ToArray();
        double withoutObjects = pair == ModelPair ? 1 : 0;
        OrderedDictionary<string, double> metrics = new()
        {
            [DiceName] = classes.Select(static one => one.Dice).DefaultIfEmpty(withoutObjects).Average(),
            [IouName] = classes.Select(static one => one.Iou).DefaultIfEmpty(withoutObjects).Average(),
        };
        if (labels.Count == 2) return metrics;
        foreach (var one in classes) metrics[$"{DiceName}_{one.Label}"] = one.Dice;
        foreach (var one in classes) metrics[$"{IouName}_{one.Label}"] = one.Iou;
        return metrics;
    }
}
