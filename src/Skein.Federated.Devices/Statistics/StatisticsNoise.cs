using Skein.Federated.Devices.Privacy;
using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Privacy;

namespace Skein.Federated.Devices.Statistics;

/// <summary>
/// The Gaussian mechanism of a <see cref="StatisticsQuery"/>. A row's contribution has a norm of at most 1. Unless single samples are
/// protected, a device sends the mean of its rows' contributions, whose norm is at most 1 too.
/// </summary>
/// <param name="Scope">The protected unit.</param>
/// <param name="Multiplier">The noise's standard deviation divided by the sensitivity.</param>
/// <param name="IsSecure">Whether the answers go through secure aggregation.</param>
internal sealed record StatisticsNoise(PrivacyScope Scope, double Multiplier, bool IsSecure)
{
    /// <summary>The number of queries that a survey with noise makes at most, and that it is always charged for.</summary>
    public const int Queries = 2;

    /// <summary>The largest noise multiplier that leaves any resolution.</summary>
    internal const double LargestMultiplier = 1 << 16;

    // Fine enough to make truncation negligible, and within the range of the discrete Gaussian.
    private const double StepsPerDeviation = 1 << 18;

    /// <summary>The standard deviation of one full dose of noise. Two devices' means can be 2 apart.</summary>
    internal double Deviation => Scope == PrivacyScope.Updates ? 2 * Multiplier : Multiplier;

    /// <summary>The integer that stands for 1 in an answer.</summary>
    internal double Scale => StepsPerDeviation / Deviation;

    /// <summary>True if the coordinator is trusted to add the noise, as it is for the updates of the same run.</summary>
    internal bool IsCentral => Scope == PrivacyScope.Clients && !IsSecure;

    internal bool IsValid => Enum.IsDefined(Scope) && Multiplier is >= SampledGaussian.MinNoise and <= LargestMultiplier;

    /// <summary>Adds the cost of a survey to an accountant, and returns the accountant.</summary>
    public static PrivacyAccountant SpendOn(PrivacyAccountant accountant, double multiplier)
    {
        accountant.Spend(new SampledGaussian(1, multiplier), Queries);
        return accountant;
    }

    /// <summary>Returns the standard deviation of the noise in the sum of so many answers.</summary>
    /// <remarks>With client-level privacy the number of devices is secret, so the result does not depend on it.</remarks>
    internal double DeviationOfSum(int devices) =>
        Deviation * Math.Sqrt(Scope != PrivacyScope.Clients ? devices : IsSecure ? UpdateNoise.Surplus : 1);

    /// <summary>Adds a device's noise to its answer.</summary>
    /// <param name="answer">The exact answer.</param>
    /// <param name="members">The number of devices in the secure sum, if there is one.</param>
    internal void AddOnDevice(Span<long> answer, int members)
    {
        if (!IsCentral) Add(answer, Scope == PrivacyScope.Clients ? UpdateNoise.Surplus / members : 1);
    }

    /// <summary>Adds the coordinator's noise to the sum of the answers.</summary>
    public void AddOnCoordinator(Span<long> sum)
    {
        if (IsCentral) Add(sum, 1);
    }

    /// <summary>Adds one sample to the exact sum of simulated devices, distributed as all their noise and the coordinator's.</summary>
    internal void AddSimulated(Span<long> sum, int devices, RandomBytes? random)
    {
        var drawn = new float[sum.Length];
        new GaussianNoise(random).AddTo(drawn, Scale * DeviationOfSum(devices));
        for (int i = 0; i < sum.Length; i++) sum[i] += (long)Math.Round(drawn[i]);
    }

    private static void Add(Span<long> numbers, double share)
    {
        var noise = new DiscreteGaussian((long)Math.Ceiling(share * StepsPerDeviation * StepsPerDeviation));
        foreach (ref long number in numbers) number += noise.Next();
    }
}
