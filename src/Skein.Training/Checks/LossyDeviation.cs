namespace Skein.Training.Checks;

/// <summary>The <see cref="StateComparison"/> of the worst rank under a lossy method.</summary>
internal sealed record LossyDeviation(string Method, Deviation Worst, double UpdateError);
