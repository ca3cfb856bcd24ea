using Skein.Training.Strategies.Auto;

namespace Skein.Jobs.Strategies;

/// <summary>The predicted effect of <c>--strategy auto</c> on a job that the network slows down.</summary>
/// <param name="Options">The options that repeat its expected choice by hand.</param>
/// <param name="StepSeconds">The predicted time of a step.</param>
/// <param name="Gain">The default's step time divided by that.</param>
internal sealed record AutoForecast(string Options, double StepSeconds, double Gain)
{
    // Anything less is within the error of the prediction.
    private const double MinGain = 1.15;

    /// <summary>Returns the forecast, or null if the automatic strategy would gain little.</summary>
    /// <param name="job">A job that trains a network.</param>
    /// <param name="costs">Its model, link and computation.</param>
    /// <param name="steps">The length of the fit.</param>
    /// <param name="defaultSeconds">The time of a step without the automatic strategy.</param>
    public static AutoForecast? Predict(PreparedJob job, SyncCosts costs, long steps, double defaultSeconds)
    {
        var fit = new FitTraits(job.Spec.LocalData ? "--local-data" : null, HasPlainSgd: job.Plan.Optimizer is "sgd" or "momentum");
        costs = costs with { CanCompress = job.Precision != "bf16" };
        // The interval grows with the fit, so the one in its middle stands for all.
        SyncMethod method = costs.Choose(SyncChooser.CountSafeLocalSteps(steps / 2, fit));
        double seconds = costs.ComputeSeconds * costs.PredictSlowdown(method);
        double gain = defaultSeconds / seconds;
        return gain >= MinGain && !method.IsExact ? new(AutoTraining.FormatOptions(method), seconds, gain) : null;
    }

    public override string ToString() =>
        $"--strategy auto would train about {Gain:0.0} times as fast as ddp, with a lossy method ({Options})";
}
