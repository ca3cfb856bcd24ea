using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// The forecasts of a backtest as rows for the trees. They are computed when they are read, so each worker computes only its share. Some
/// rows hide the columns that are known in advance and others show them, so that one model serves a history with and without them.
/// </summary>
internal sealed class ForecastRows : Dataset<(Tensor Features, Tensor Labels)>
{
    /// <summary>The largest error that the trees see, in units of the usual one.</summary>
    public const double LargestError = 30;

    private readonly int[] ends;
    private readonly int width;
    private readonly bool hasKnown;

    // Rows are read series by series.
    private volatile ForecastFeatures? latest;

    public ForecastRows(ForecastData data, Backtest backtest)
    {
        (Data, Backtest, width) = (data, backtest, ForecastFeatures.Describe(data.Plan).Count());
        hasKnown = data.Plan.Columns.Any(static column => column.Use == ColumnUse.Known);
        int end = Owned.First;
        ends = Array.ConvertAll(backtest.Forecasts, own => end += own.Length);
        Checksum = data.Outline.Checksum;
    }

    public ForecastData Data { get; }

    public Backtest Backtest { get; }

    public override int Count => (int)Backtest.Count;

    internal override RowPartition? RowPartition => Backtest.Division;

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        (float[] features, float[] labels) = (new float[samples.Length * width], new float[samples.Length]);
        ForecastFeatures? own = latest;
        for (int row = 0; row < samples.Length; row++)
        {
            int sample = (int)samples[row], series = Array.BinarySearch(ends, sample + 1) is var found && found < 0 ? ~found : found;
            while (Backtest.Forecasts[series].Length == 0) series--;
            if (own?.Series != Data.Series[series]) latest = own = new(Data.Plan, Data.Series[series]);
            ForecastCase forecast = Backtest.Forecasts[series][^(ends[series] - sample)] with { Ahead = AheadOf(sample) };
            own.Write(forecast, features.AsSpan(row * width, width));
            labels[row] = (float)Math.Clamp(own.Adjusted.ErrorOf(forecast), -LargestError, LargestError);
        }

        return (tensor(features, [samples.Length, width], device: device), tensor(labels, device: device));
    }

    private ulong AheadOf(int sample)
    {
        ulong random = ValidationSplit.Mix((ulong)sample), tenth = random % 10;
        return tenth < (hasKnown ? 1u : 4u) ? 0 : tenth < 8 ? ulong.MaxValue : ValidationSplit.Mix(random);
    }
}
