using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>Corrects a calibration that the held-out backtest has refuted. Its methods are collective.</summary>
/// <param name="backtest">The held-out forecasts.</param>
/// <param name="measure">Scores a calibration on them.</param>
internal sealed class BacktestRepair(Backtest backtest, Func<ForecastCalibration, TaskScore> measure)
{
    private const double ToleratedLoss = 1.05, GrossLoss = 2, EnoughHorizons = 10, EnoughCoverage = 0.75;

    // Each step widens the intervals by the square root of 2.
    private const int MaxSteps = 10;

    /// <summary>The corrections so far.</summary>
    public List<Notice> Notices { get; } = [];

    /// <summary>Returns the calibration to save, given the score of the fitted one.</summary>
    public ForecastCalibration Run(ForecastCalibration calibration, TaskScore score)
    {
        // A loss that may be chance is no reason to give up a model, because the baseline is usually worse.
        double error = score.Metrics["mae"], baseline = score.BaselineMetrics!["mae"];
        bool isSignificant = error > ToleratedLoss * baseline && score.Comparison is { Interval.High: < 0 };
        // Errors that crowd into one period give a wide interval, however large they are.
        bool isGross = error > GrossLoss * baseline && backtest.Horizons >= EnoughHorizons;
        if (isSignificant || isGross)
        {
            Notices.Add(NoticeCode.ModelChoice,
                $"the fitted forecasts lost the backtest (mae {error:G4} against {baseline:G4}), so the saved model gives the baseline's");
            calibration = calibration with { NaiveSeason = backtest.BaselineSeason };
            score = measure(calibration);
        }

        double coverage = score.Metrics["coverage"];
        return coverage < Backtest.PoorCoverage ? Widen(calibration, coverage) : calibration;
    }

    private ForecastCalibration Widen(ForecastCalibration calibration, double coverage)
    {
        for (int step = 1; step <= MaxSteps; step++)
        {
            double factor = Math.Pow(2, step / 2.0);
            ForecastCalibration wider = calibration.Widen(factor);
            if (measure(wider).Metrics["coverage"] < EnoughCoverage) continue;
            Notices.Add(NoticeCode.ModelChoice,
                $"the intervals held only {100 * coverage:F0}% of the backtest's values, so they were widened by a factor of {factor:0.#} "
                + "to fit it");
            return wider;
        }

        // No factor widens the intervals of series that had been constant.
        return calibration;
    }
}
