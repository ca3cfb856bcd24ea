using Skein.Workloads.Trees;

namespace Skein.Workloads.Forecasting;

/// <summary>Estimates the memory of a worker's series, backtests and trees.</summary>
/// <param name="steps">The number of steps of all ranks' series.</param>
/// <param name="columns">The number of further columns.</param>
/// <param name="forecasts">The number of forecasts in all backtests.</param>
/// <param name="trees">The trees that are fitted to the first backtest.</param>
internal sealed class ForecastFootprint(long steps, int columns, long forecasts, TreeFootprint trees)
{
    private const double TimeBytes = 16, ForecastBytes = 16;

    // A row's series, time, position and line: in the lists that grow while it is read, in OwnedSeries, and while it is sorted.
    private const double ReadRowBytes = 4 * (8 + TimeBytes + 8 + 8);

    // A cell is parsed, converted, joined into one column, and adjusted for the search of the smoothing.
    private const double ReadCellBytes = 4 * sizeof(double);

    // Calibrating and scoring keep the true value and several predictions of each held-out forecast, which are about a third of all.
    private const double ScoringBytes = 8 * sizeof(double) / 3.0;

    public MemoryNeed Estimate(MemoryUse use)
    {
        double ownSteps = (double)steps / use.Workers;
        double ownForecasts = (double)forecasts / use.Workers;
        int values = 1 + columns;
        double preparation = ownSteps * (ReadRowBytes + (values * ReadCellBytes));
        var series = new MemoryNeed(ownSteps * (TimeBytes + (values * sizeof(double))), preparation);
        var backtests = new MemoryNeed(ownForecasts * ForecastBytes, ownForecasts * ScoringBytes);
        return series + backtests + trees.Estimate(use);
    }
}
