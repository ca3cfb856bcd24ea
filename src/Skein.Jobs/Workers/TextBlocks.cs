using Skein.Data.Prediction;
using Skein.Training.Data;

namespace Skein.Jobs.Workers;

/// <summary>Cuts a language model's unseen test samples into blocks, whose losses show whether an improvement could be chance.</summary>
/// <remarks>
/// A trainer reports only a mean loss, so each block takes an evaluation of its own, which works under every strategy. Neighboring samples
/// often come from one document, so a block holds consecutive ones.
/// </remarks>
internal static class TextBlocks
{
    public const int MaxBlocks = 10;

    // Bounds the cost of the evaluations.
    private const int MaxSamplesOfBlock = 32;

    /// <summary>Returns the blocks, which do not depend on the number of ranks; none unless the job compares with a base model.</summary>
    public static Dataset<(Tensor Features, Tensor Labels)>[] Cut(TrainingData data, HeldOutLinks? links)
    {
        if (data.BaseComparison is null) return [];
        Dataset<(Tensor Features, Tensor Labels)> split = data.UnseenTest ?? data.Test;
        split = links?.Connect(split) ?? split;
        long[] samples = SpreadRows.Choose(split.Count, MaxBlocks * MaxSamplesOfBlock);
        int count = Math.Min(MaxBlocks, samples.Length);
        return [.. Enumerable.Range(0, count).Select(block => split.Subset(samples.AsSpan(StartOf(block)..StartOf(block + 1))))];

        int StartOf(int block) => block * samples.Length / count;
    }

    /// <summary>Returns the loss on each block. Collective.</summary>
    public static async Task<double[]> EvaluateAsync(
        TrainingData data, Func<Dataset<(Tensor Features, Tensor Labels)>, Task<EvaluationReport>> evaluate, HeldOutLinks? links = null)
    {
        List<double> losses = [];
        foreach (var block in Cut(data, links))
        {
            EvaluationReport report = await evaluate(block);
            losses.Add(report.Loss);
        }

        return [.. losses];
    }

    /// <summary>Compares two models by their mean losses, with an interval from their losses on each block.</summary>
    public static BaselineComparison Compare(double after, double before, double[] blocksAfter, double[] blocksBefore)
    {
        // If a resumed run has not stored the starting losses of the blocks, they are NaN, which gives no interval.
        PairedMetrics[] withoutEach =
            [.. blocksAfter.Select((_, block) => new PairedMetrics(AverageOthers(blocksAfter, block), AverageOthers(blocksBefore, block)))];
        var ofBlocks = new BaselineComparison("loss", blocksAfter.Average(), blocksBefore.Average());
        return ofBlocks.WithJackknife(new(withoutEach, withoutEach.Length)) with { Model = after, Baseline = before };
    }

    private static Dictionary<string, double> AverageOthers(double[] losses, int skipped) =>
        new() { ["loss"] = (losses.Sum() - losses[skipped]) / (losses.Length - 1) };
}
