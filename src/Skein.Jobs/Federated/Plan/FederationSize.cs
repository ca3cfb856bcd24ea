using Skein.Federated.Privacy;

namespace Skein.Jobs;

/// <summary>The sizes from which a federation's recipe follows. Under differential privacy, both are public.</summary>
/// <param name="Clients">The number of clients; null if it is unknown.</param>
/// <param name="Samples">The mean number of a client's training samples; null if it is unknown or private.</param>
internal sealed record FederationSize(int? Clients, double? Samples)
{
    // With so few rows, the classic recipe takes at most four steps of a new Adam, which sends little more than signs.
    private const int MostSamplesOfDevice = 64;

    /// <summary>A small table at so few sites is no fleet.</summary>
    public const int MostSites = 10;

    // So many participants of an unknown size are devices rather than organizations.
    private const int FewestAssumedDevices = 50;

    /// <summary>Whether the clients are many and small.</summary>
    public bool IsFleet =>
        Samples is null ? Clients >= FewestAssumedDevices : Samples <= MostSamplesOfDevice && Clients is not <= MostSites;

    /// <summary>
    /// Estimates the signal-to-noise ratio of a whole private run: the sum of all its clipped gradients if they agreed, over the deviation
    /// of all its noise.
    /// </summary>
    /// <param name="privacy">The run's differential privacy.</param>
    /// <param name="fraction">The fraction of the clients in a round.</param>
    /// <param name="samplingRate">The accountant's sampling rate of each step.</param>
    /// <param name="steps">The accountant's steps in all rounds.</param>
    public double EstimateSignal(PrivacySettings privacy, double fraction, double samplingRate, double steps)
    {
        double clients = Clients ?? 1;
        double units = privacy.Scope switch
        {
            PrivacyScope.Clients => clients,
            // Each client adds noise of its own, and sampling them saves no budget.
            PrivacyScope.Updates => Math.Sqrt(fraction * clients),
            _ => Math.Sqrt(fraction * clients) * (Samples ?? 1),
        };
        double noise = privacy.NoiseMultiplier / (samplingRate * Math.Sqrt(steps)) ?? EstimateNoiseOfOneSum(privacy);
        return double.MaxNumber(1, units / noise);
    }

    // By concentrated differential privacy (Bun and Steinke 2016). Only the recipe depends on it, and never the accounting.
    private static double EstimateNoiseOfOneSum(PrivacySettings privacy)
    {
        double logDelta = -Math.Log(privacy.Delta);
        double rootOfRho = Math.Sqrt(logDelta + (privacy.TargetEpsilon ?? 0)) - Math.Sqrt(logDelta);
        double sensitivity = privacy.Scope == PrivacyScope.Updates ? 2 : 1;
        return sensitivity / (Math.Sqrt(2) * rootOfRho);
    }
}
