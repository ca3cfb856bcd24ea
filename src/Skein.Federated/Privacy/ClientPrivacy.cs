using Skein.Federated.Devices.Privacy;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Privacy.Noise;

namespace Skein.Federated.Privacy;

/// <summary>
/// Client-level differential privacy: the models of all rounds reveal little about whether any one client contributed (McMahan et al.
/// 2018, "Learning differentially private recurrent language models"). Not thread-safe.
/// </summary>
/// <remarks>
/// Each client is selected independently with the same probability (Poisson sampling), so a round may have few clients or none and still
/// counts. Updates are clipped and weighted equally. Noise is added to their sum, which is divided by the expected number of clients.
/// <para>
/// The expected number is <c>--clients</c> times <c>--fraction</c>. Skipping a small round, or dividing by the true number, would reveal
/// how many clients were sampled.
/// </para>
/// </remarks>
public sealed class ClientPrivacy : DifferentialPrivacy
{
    private readonly GaussianNoise noise;
    private double expected;
    private double noiseOfUpdates;

    /// <summary>Creates client-level differential privacy for a new run, with no ε spent yet.</summary>
    /// <param name="noiseMultiplier">
    /// The noise's standard deviation divided by the clipping norm, from 0.05. For the same ε, <see cref="IsLocal"/> needs twice as
    /// much.
    /// </param>
    /// <param name="delta">The δ of the guarantee: well below one over the number of clients.</param>
    public ClientPrivacy(double noiseMultiplier, double delta) : this(noiseMultiplier, delta, random: null) { }

    /// <summary>Draws the sampling and the noise from another generator. Anyone who can repeat it can subtract the noise.</summary>
    internal ClientPrivacy(double noiseMultiplier, double delta, RandomBytes? random)
        : base(noiseMultiplier, delta, random) => noise = new GaussianNoise(random);

    /// <summary>An adaptive clipping norm that replaces <see cref="DifferentialPrivacy.Clip"/>. Default null.</summary>
    internal AdaptiveNorm? AdaptiveClip { get; init; }

    /// <summary>
    /// True for local differential privacy: each client adds all of the noise to its own update. ε then covers any change of one client's
    /// data, which can move its update by twice the clipping norm. The server knows who participated, so sampling does not lower ε.
    /// Default false.
    /// </summary>
    public bool IsLocal { get; init; }

    /// <summary>
    /// A fixed total number of clients, used to turn the noisy sum of updates into a mean. If null, the actual number of clients that
    /// each round samples from is used, and the models then reveal that number.
    /// </summary>
    public int? Population
    {
        get;
        init => field = value is null or >= 1
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the population is {value}: it must be 1 or more");
    }

    /// <summary>The clipping and the noise of updates in this round.</summary>
    internal UpdateNoise Noise => new(Norm, noiseOfUpdates, IsLocal);

    private double Norm => AdaptiveClip?.Current ?? Clip;

    internal PrivacyScope Scope => IsLocal ? PrivacyScope.Updates : PrivacyScope.Clients;

    /// <summary>Returns whether another round at this sampling rate stays within the budget.</summary>
    public bool Allows(double samplingRate) => Allows(Scope, IsLocal ? 1 : samplingRate, steps: 1);

    /// <summary>Randomly selects a round's clients and charges the round to the privacy budget, even if it never completes.</summary>
    /// <param name="clients">The number of clients to sample from.</param>
    /// <param name="samplingRate">The probability of selecting each, above 0 and at most 1.</param>
    /// <returns>The selected clients in ascending order; possibly none.</returns>
    /// <exception cref="InvalidOperationException">The round would exceed the budget.</exception>
    public IReadOnlyList<int> Draw(int clients, double samplingRate)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(clients, 1);
        expected = samplingRate * (Population ?? clients);
        noiseOfUpdates = AdaptiveClip is null ? NoiseMultiplier : AdaptiveNorm.NoiseForUpdates(NoiseMultiplier, expected);
        Spend(Scope, IsLocal ? 1 : samplingRate, steps: 1, Norm);
        return [.. Enumerable.Range(0, clients).Where(_ => Source.NextIsBelow(samplingRate))];
    }

    /// <summary>
    /// Restores the privacy budget spent so far from the records of earlier rounds, when a run resumes. Requires <c>Population</c>.
    /// </summary>
    /// <param name="rounds">The <see cref="DifferentialPrivacy.Round"/> of each, in order; at least one.</param>
    /// <param name="samplingRate">The sampling rate of the last round.</param>
    /// <exception cref="InvalidOperationException"><see cref="Population"/> is not set, or <see cref="AdaptiveClip"/> is.</exception>
    public void Resume(IEnumerable<RoundPrivacy> rounds, double samplingRate) => Resume(
        rounds, samplingRate,
        Population ?? throw new InvalidOperationException($"resuming needs the number of clients: pass it, or set {nameof(Population)}"));

    /// <summary>
    /// Restores the privacy budget spent so far from the records of earlier rounds, when a run resumes. This overload takes the number of
    /// clients, so <see cref="Population"/> need not be set.
    /// </summary>
    /// <param name="rounds">The <see cref="DifferentialPrivacy.Round"/> of each, in order; at least one.</param>
    /// <param name="samplingRate">The sampling rate of the last round.</param>
    /// <param name="clients">The number of clients that the last round sampled from.</param>
    /// <exception cref="InvalidOperationException"><see cref="AdaptiveClip"/> is set: its state is not stored.</exception>
    public void Resume(IEnumerable<RoundPrivacy> rounds, double samplingRate, int clients)
    {
        if (AdaptiveClip is not null)
        {
            throw new InvalidOperationException($"a run with {nameof(AdaptiveClip)} cannot be resumed: use a fixed {nameof(Clip)}");
        }

        Restore(rounds);
        (expected, noiseOfUpdates) = (samplingRate * (Population ?? clients), NoiseMultiplier);
    }

    /// <summary>Makes the round's mean change of the sum of its clipped updates.</summary>
    /// <param name="sum">Empty when none has come.</param>
    /// <param name="change">Where the mean goes.</param>
    /// <param name="hasNoise">Whether clients have added it.</param>
    /// <param name="within">How many updates were within the norm.</param>
    internal void TakeMean(FixedPointSum sum, Span<float> change, bool hasNoise, int within)
    {
        int came = (int)sum.Weight;
        if (came > 0) sum.TakeSum(change, 1 / expected);
        else change.Clear();
        if (!hasNoise) noise.AddTo(change, Noise.Deviation(change.Length, FixedPointSum.Unit) / expected);
        AdaptiveClip?.Update(within, came, expected);
    }
}
