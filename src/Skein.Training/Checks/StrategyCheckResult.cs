using Skein.Training.Checks;

namespace Skein.Training;

/// <summary>How a strategy's training compares with that of one process.</summary>
public enum StrategyVerdict
{
    /// <summary>Every rank has the parameters and buffers of one process, within the tolerance.</summary>
    Equal,

    /// <summary>A parameter or buffer differs by more than the tolerance.</summary>
    Different,

    /// <summary>A rank threw an exception, although one process trains the model.</summary>
    Refused,
}

/// <summary>The result of a <see cref="StrategyCheck"/>. Immutable.</summary>
public sealed class StrategyCheckResult
{
    private readonly string summary;

    internal StrategyCheckResult(Deviation worst, bool drawsRandomNumbers)
    {
        Verdict = worst.Excess > 1 ? StrategyVerdict.Different : StrategyVerdict.Equal;
        WorstTensor = worst.Name;
        Difference = worst.Value;
        summary = $"{Verdict}: '{worst.Name}' differs from one process by {worst.Value:G3}, and {worst.Allowed:G3} is allowed";
        if (Verdict == StrategyVerdict.Different && drawsRandomNumbers)
        {
            summary += "; the training draws random numbers, which differ between the runs: turn off dropout and noise for the check";
        }
    }

    internal StrategyCheckResult(StrategyCheckResult exact, IReadOnlyList<LossyDeviation> lossy, double? tolerance)
    {
        LossyDeviation largest = lossy.MaxBy(static one => one.UpdateError)!;
        bool differs = largest.UpdateError > tolerance || !double.IsFinite(largest.UpdateError);
        Verdict = differs ? StrategyVerdict.Different : StrategyVerdict.Equal;
        WorstTensor = differs ? largest.Worst.Name : exact.WorstTensor;
        Difference = differs ? largest.Worst.Value : exact.Difference;
        string start = differs ? $"{Verdict}: with {largest.Method}, '{WorstTensor}' differs by {Difference:G3}" : exact.summary;
        string errors = string.Join(", ", lossy.Select(static one => $"{one.UpdateError:0.#%} with {one.Method}"));
        string limit = tolerance is null ? "but only SGD is held to a tolerance" : $"and {tolerance:0.#%} is allowed";
        summary = $"{start}; on a slow network, the update differs by {errors}, {limit}";
    }

    internal StrategyCheckResult(Exception error, string? lossyMethod = null)
    {
        Verdict = StrategyVerdict.Refused;
        Error = error;
        summary = lossyMethod is null ? $"{Verdict}: {error.Message}" : $"{Verdict}: with {lossyMethod}, {error.Message}";
    }

    /// <summary>Whether the strategy gave the result of one process, gave another, or refused.</summary>
    public StrategyVerdict Verdict { get; }

    /// <summary>The name of the parameter or buffer that differs most, relative to its tolerance; null after a refusal.</summary>
    public string? WorstTensor { get; }

    /// <summary>
    /// The largest absolute difference in <see cref="WorstTensor"/> on any rank. It is infinite if a rank lacks the tensor or has NaN in
    /// it, and NaN after a refusal.
    /// </summary>
    public double Difference { get; } = double.NaN;

    /// <summary>The exception that ended the ranks' training; null unless the strategy refused.</summary>
    public Exception? Error { get; }

    /// <summary>Returns the verdict, with the worst tensor and its difference or with the refusal's message.</summary>
    public override string ToString() => summary;
}
