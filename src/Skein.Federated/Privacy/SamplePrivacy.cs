using Skein.Federated.Devices.Privacy.Noise;

namespace Skein.Federated.Privacy;

/// <summary>
/// Sample-level differential privacy by DP-SGD: a client's updates reveal little about whether it holds any one sample (Abadi et al. 2016,
/// "Deep learning with differential privacy"). Not thread-safe.
/// </summary>
/// <remarks>
/// Each step selects every sample independently with the same probability, clips its gradient, and adds noise to the sum. That takes one
/// backward pass per sample, except in a job that trains a table's built-in model. The sum is divided by the expected batch size of an
/// average client and all clients are weighted equally, so no update depends on a client's sample count. ε is that of a client that
/// participates in every round.
/// <para>
/// The probability is <c>--batch-size</c> divided by <c>--device-samples</c>. A site with more samples gets larger batches, but the same ε.
/// </para>
/// </remarks>
public sealed class SamplePrivacy : DifferentialPrivacy
{
    /// <summary>Creates sample-level differential privacy (DP-SGD) for a new run, with no ε spent yet.</summary>
    /// <param name="noiseMultiplier">The noise's standard deviation divided by the clipping norm, from 0.05.</param>
    /// <param name="delta">The δ of the guarantee: well below one over the number of samples.</param>
    public SamplePrivacy(double noiseMultiplier, double delta) : this(noiseMultiplier, delta, random: null) { }

    /// <summary>Draws the sampling and the noise from another generator. Anyone who can repeat it can subtract the noise.</summary>
    internal SamplePrivacy(double noiseMultiplier, double delta, RandomBytes? random)
        : base(noiseMultiplier, delta, random) { }

    /// <summary>
    /// Returns the DP-SGD sampling rate per step and the number of local steps per round, for the given settings and samples per client.
    /// </summary>
    /// <param name="local">The local training; its batch size becomes the expected batch size.</param>
    /// <param name="samples">The average number of samples per client, which is treated as public.</param>
    public static (double SamplingRate, int Steps) Plan(LocalTraining local, double samples)
    {
        ArgumentNullException.ThrowIfNull(local);
        double rate = Math.Min(1, local.BatchSize / samples);
        return (rate, local.Epochs * (int)Math.Ceiling(1 / rate));
    }

    /// <summary>Returns whether one more round with these local training settings stays within the privacy budget.</summary>
    /// <param name="local">The local training of a round.</param>
    /// <param name="samples">The average number of samples per client, which is treated as public.</param>
    public bool Allows(LocalTraining local, double samples)
    {
        (double rate, int steps) = Plan(local, samples);
        return Allows(PrivacyScope.Samples, rate, steps);
    }

    /// <summary>Charges one round of local DP-SGD to the privacy budget, even if the round never completes.</summary>
    /// <param name="local">The local training of a round.</param>
    /// <param name="samples">The average number of samples per client, which is treated as public.</param>
    /// <exception cref="InvalidOperationException">The round would exceed the budget.</exception>
    public void Begin(LocalTraining local, double samples) => Begin(local, samples, isByGroup: false);

    /// <summary>Restores the privacy budget spent so far from the records of earlier rounds, when a run resumes.</summary>
    /// <param name="rounds">The <see cref="DifferentialPrivacy.Round"/> of each, in order.</param>
    public void Resume(IEnumerable<RoundPrivacy> rounds)
    {
        ArgumentNullException.ThrowIfNull(rounds);
        Restore(rounds);
    }

    /// <summary>Charges a round whose samples are rows, or else groups of rows.</summary>
    internal void Begin(LocalTraining local, double samples, bool isByGroup)
    {
        (double rate, int steps) = Plan(local, samples);
        Spend(PrivacyScope.Samples, rate, steps, Clip, isByGroup);
    }
}
