using System.Numerics;

namespace Skein.Workloads.Pretraining;

/// <summary>Grows the batch of pretraining with its budget.</summary>
/// <remarks>
/// The best batch grows with the 0.383rd power of the tokens (Bergsma et al. 2025, "Power Lines"). As in nanochat, the law is anchored at
/// 524,288 tokens a step for about a billion tokens. A smaller budget keeps the number of steps of that anchor instead.
/// </remarks>
internal static class PretrainingBatch
{
    public const double AnchorBudget = 1e9;

    private const double AnchorBatch = 1 << 19, Exponent = 0.383;

    // SmolLM's batch.
    private const double LargestBatch = 1 << 20;

    // A model that is trained for longer gets more steps instead of larger ones.
    private const double MaxTokensPerParameter = 100;

    // Below both, the batch that was tuned on short runs stays.
    private const int FewestWindows = 64, FewestTokens = 1 << 17;

    // Four hosts of eight GPUs then have equal shares.
    private const int WindowMultiple = 32;

    /// <summary>Returns the number of samples in a step of a run of so many tokens; null if the run is too short to grow.</summary>
    public static int? Grow(double budget, JobSize size)
    {
        double ratio = Math.Min(budget, MaxTokensPerParameter * size.Parameters) / AnchorBudget;
        double wanted = Math.Min(AnchorBatch * Math.Min(ratio, Math.Pow(ratio, Exponent)), LargestBatch);
        int tokens = 1 << BitOperations.Log2((uint)wanted);
        int windows = (int)(tokens / size.TokensPerSample!.Value);
        if (windows >= FewestWindows) return windows - (windows % WindowMultiple);
        return tokens >= FewestTokens ? Math.Max(1, windows) : null;
    }
}
