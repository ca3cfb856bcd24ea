using Skein.Data.Prediction;
using Skein.Training.Data;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>Takes a row's index, its prediction and its true target.</summary>
internal delegate void RowAction(long row, ReadOnlySpan<float> prediction, double truth);

/// <summary>
/// The layout of <see cref="PooledScoring"/>'s vectors for one kind of target. Test rows are counted in blocks, for the jackknife.
/// </summary>
/// <remarks>
/// All sites fill a sum by the same rule, and optional parts follow from pooled counts. Each site fills the 32 blocks in a secret order, so
/// their positions do not tell which blocks only one site reaches.
/// </remarks>
internal abstract record TargetSums(Target Target)
{
    protected const int MaxBlocks = 32;

    /// <inheritdoc cref="SchemaFederation.MinimumGroups"/>
    public int MinimumGroups { get; init; } = 1;

    public abstract int CalibrationLength { get; }

    public abstract int BlockLength { get; }

    public virtual int Blocks => MaxBlocks;

    public virtual int ScoreLength => Blocks * BlockLength;

    public static TargetSums Of(Target target) => target.IsClassification ? new ClassSums(target) : new NumberSums(target);

    /// <summary>Adds a site's part of the calibration. <paramref name="predict"/> runs the model on some of its rows.</summary>
    public abstract void AddCalibration(long[] sums, SiteRows rows, Action<InMemoryDataset, RowAction> predict);

    /// <summary>Returns whether all sites together have too few validation rows. No site may decide this by its own rows.</summary>
    public virtual bool NeedsTrainingRows(long[] total) => false;

    /// <summary>Adds a site's training rows to its part of the calibration.</summary>
    public virtual void AddTrainingRows(long[] sums, SiteRows rows, Action<InMemoryDataset, RowAction> predict)
    {
    }

    /// <summary>Returns the settings that follow from all sites' validation rows.</summary>
    public abstract double[] Calibrate(long[] total);

    /// <summary>Applies the result of <see cref="Calibrate"/>. Settings of another length change nothing.</summary>
    public abstract TargetSums With(double[] settings);

    public abstract void AddTest(Span<long> sums, int block, ReadOnlySpan<float> prediction, double truth);

    /// <summary>Adds whatever else the charts need, given each test row's first output, its target and any group.</summary>
    public virtual void AddCharts(Span<long> sums, (float Prediction, double Truth)[] rows, int[]? groups)
    {
    }

    /// <summary>Returns the evaluation of one block, or of the sum of several.</summary>
    public abstract Evaluation Evaluate(ReadOnlySpan<long> block);
}

/// <summary>Bins that are even within one unit of zero, and logarithmic beyond. The outer bins also take all further values.</summary>
/// <param name="Count">The number of bins.</param>
/// <param name="Unit">The scale of the values.</param>
/// <param name="Reach">The outer edge, in units.</param>
internal readonly record struct SignedBins(int Count, double Unit, double Reach)
{
    public int IndexOf(double value) => (int)Math.Clamp(((Math.Asinh(value / Unit) / Math.Asinh(Reach)) + 1) / 2 * Count, 0, Count - 1);

    public double CenterOf(int bin) => Unit * Math.Sinh((((2.0 * bin) + 1 - Count) / Count) * Math.Asinh(Reach));
}
