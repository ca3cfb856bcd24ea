using Skein.Core.Numerics;
using Skein.Data.Prediction;
using Skein.Training.Data;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>
/// A block holds the sums of a regression's errors and of its baseline's. After the blocks comes a histogram of predictions against
/// residuals. The calibration is one block and a histogram of absolute errors. The settings are the scales of the first histogram, then
/// the rows and the quantiles of an <see cref="IntervalCalibration"/>. Both histograms have <see cref="GroupCounts"/>.
/// </summary>
internal sealed record NumberSums(Target Target) : TargetSums(Target)
{
    private const int Rows = 0, Squares = 1, Absolutes = 2, Deviations = 3, BaselineSquares = 4, BaselineAbsolutes = 5;
    private const int PredictionBins = 128, ResidualBins = 256, ChartRows = 10_000;
    private const double Reach = 30;

    // Each is 3 % wider than the last, from 2^-32 to 2^48.
    private const int BinsPerOctave = 24, MinOctave = -32, ErrorBins = 80 * BinsPerOctave;

    public override int CalibrationLength => BlockLength + ErrorBins;

    public override int BlockLength => (BaselineAbsolutes + 1) * RealSum.Length;

    public override int ScoreLength => base.ScoreLength + (PredictionBins * ResidualBins);

    /// <summary>Intervals of equal width for all predictions; null if too few groups have validation rows.</summary>
    public IntervalCalibration? Intervals { get; private init; }

    private (SignedBins Prediction, SignedBins Residual)? Axes { get; init; }

    public override void AddCalibration(long[] sums, SiteRows rows, Action<InMemoryDataset, RowAction> predict)
    {
        if (rows.Validation is not { } heldOut) return;
        var errors = new double[heldOut.Count];
        predict(heldOut, (row, prediction, truth) =>
        {
            AddErrors(sums, prediction, truth);
            errors[row] = Math.Abs(truth - prediction[0]);
        });
        foreach ((double error, long count) in errors.Zip(GroupCounts.CountPeaks(errors, rows.Groups.Validation)))
        {
            double bin = Math.Ceiling((Math.Log2(error) - MinOctave) * BinsPerOctave);
            sums[BlockLength + (int)Math.Clamp(bin, 0, ErrorBins - 1)] += count;
        }
    }

    public override double[] Calibrate(long[] total)
    {
        if (RealSum.Read(total, Rows) is not (> 0 and var rows)) return [];
        (double, long)[] bins =
            [.. total.Skip(BlockLength).Select(static (count, bin) => (Math.Pow(2, MinOctave + ((double)bin / BinsPerOctave)), count))];
        List<(double Value, long Rows)> errors = GroupCounts.HideTail(bins, MinimumGroups);
        float[] quantiles = errors is [] ? [] : IntervalCalibration.QuantilesOf((int)rows, ErrorAt);
        return [RealSum.Read(total, BaselineAbsolutes) / rows, RealSum.Read(total, Absolutes) / rows, rows, .. quantiles];

        double ErrorAt(long place)
        {
            int bin = 0;
            while (bin < errors.Count - 1 && (place -= errors[bin].Rows) >= 0) bin++;
            return errors[bin].Value;
        }
    }

    public override TargetSums With(double[] settings) => settings is [> 0 and var spread, > 0 and var error, var rows, .. var quantiles]
        ? this with
        {
            Axes = (new(PredictionBins, spread, Reach), new(ResidualBins, error, Reach)),
            Intervals = quantiles is []
                ? null
                : new((int)rows, [0], [1], Array.ConvertAll(quantiles, static value => (float)value), Target.IsSkewed),
        }
        : this;

    public override void AddTest(Span<long> sums, int block, ReadOnlySpan<float> prediction, double truth) =>
        AddErrors(sums[(block * BlockLength)..], prediction, truth);

    public override void AddCharts(Span<long> sums, (float Prediction, double Truth)[] rows, int[]? groups)
    {
        if (Axes is not var (across, up)) return;
        long[] counts = GroupCounts.CountPeaks(Array.ConvertAll(rows, static row => Math.Abs(row.Truth - row.Prediction)), groups);
        foreach (((float prediction, double truth), long count) in rows.Zip(counts))
        {
            int cell = (across.IndexOf(prediction - Target.Baseline) * ResidualBins) + up.IndexOf(truth - prediction);
            sums[base.ScoreLength + cell] += count;
        }
    }

    public override Evaluation Evaluate(ReadOnlySpan<long> block)
    {
        (double rows, double squares) = (RealSum.Read(block, Rows), RealSum.Read(block, BaselineSquares));
        return Evaluation.OfErrors(
            Target, (long)rows, spread: squares - (Math.Pow(RealSum.Read(block, Deviations), 2) / rows),
            (RealSum.Read(block, Squares), RealSum.Read(block, Absolutes)), (squares, RealSum.Read(block, BaselineAbsolutes)));
    }

    /// <summary>
    /// Returns the charts of a systematic sample of the histogram; null without a calibration or enough groups. No residual exceeds the
    /// size that <see cref="TargetSums.MinimumGroups"/> reach.
    /// </summary>
    public ResidualCharts? Residuals(ReadOnlySpan<long> total)
    {
        if (Axes is not var (across, up)) return null;
        long[] counts = total[base.ScoreLength..].ToArray();
        IEnumerable<(double, long)> sizes = counts.Select((count, cell) => (Math.Abs(up.CenterOf(cell % ResidualBins)), count));
        if (GroupCounts.FindCeiling(sizes, MinimumGroups) is not { } ceiling) return null;
        double[] cells = Array.ConvertAll(counts, static count => (double)GroupCounts.RowsOf(count));
        List<(float, double)> sample = [];
        double share = Math.Min(1, ChartRows / cells.Sum()), due = 0;
        foreach ((int cell, double rows) in cells.Index())
        {
            for (due += rows * share; due >= 1; due--)
            {
                double residual = Math.Clamp(up.CenterOf(cell % ResidualBins), -ceiling, ceiling);
                sample.Add(((float)(Target.Baseline + across.CenterOf(cell / ResidualBins)), residual));
            }
        }

        // Equal predictions may be divided between two groups of the chart, and must not be sorted by their residuals.
        (float, double)[] shuffled = [.. sample];
        new SplitMix64(0, 0).Shuffle(shuffled.AsSpan());
        return ResidualCharts.Of(shuffled);
    }

    private void AddErrors(Span<long> sums, ReadOnlySpan<float> prediction, double truth)
    {
        (double error, double deviation) = (truth - prediction[0], truth - Target.Baseline);
        RealSum.Add(sums, Rows, 1);
        RealSum.Add(sums, Squares, error * error);
        RealSum.Add(sums, Absolutes, Math.Abs(error));
        RealSum.Add(sums, Deviations, deviation);
        RealSum.Add(sums, BaselineSquares, deviation * deviation);
        RealSum.Add(sums, BaselineAbsolutes, Math.Abs(deviation));
    }
}
