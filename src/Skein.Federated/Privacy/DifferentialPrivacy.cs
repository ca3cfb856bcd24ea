using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Devices.Statistics;

namespace Skein.Federated.Privacy;

/// <summary>
/// The differential privacy of one run: its noise and the budget spent so far. It samples clients or records itself, so that the accounting
/// matches the sampling. Not thread-safe.
/// </summary>
/// <remarks>
/// A round that samples no clients spends as much budget as any other. DP-SGD divides by a public batch size, so the size of the noise
/// reveals no sample count. The guarantees are checked by <c>CanaryAuditTests</c>, <c>ClientPrivacyTests</c> and <c>HiddenUpdateTests</c>
/// for clients, <c>GuaranteeTests</c> for updates and samples, <c>DevicePolicyTests</c> for a device's own budget, and
/// <c>PrivateRunTests</c> and <c>PrivateFederationTests</c> for a run's outputs.
/// </remarks>
public abstract class DifferentialPrivacy
{
    private readonly RenyiAccountant accountant = new();
    private readonly bool isRepeatable;
    private int round;

    private protected DifferentialPrivacy(double noiseMultiplier, double delta, RandomBytes? random)
    {
        // Both calls validate their argument.
        NoiseMultiplier = new SampledGaussian(1, noiseMultiplier).NoiseMultiplier;
        accountant.CostAt(delta);
        Delta = delta;
        isRepeatable = random is not null;
        Source = new RandomSource(random);
    }

    /// <summary>The noise's standard deviation divided by the clipping norm.</summary>
    public double NoiseMultiplier { get; }

    /// <summary>The δ of (ε, δ)-differential privacy.</summary>
    public double Delta { get; }

    /// <summary>The norm to which contributions are clipped, above 0 and below 128. Default 1.</summary>
    public double Clip
    {
        get;
        init => field = value is > 0 and < FixedPointSum.Limit
            ? value
            : throw new ArgumentOutOfRangeException(
                nameof(value), $"the clipping norm is {value}: it must be above 0 and below {FixedPointSum.Limit}");
    } = 1;

    /// <summary>The maximum ε of all rounds together. Default: unlimited.</summary>
    public double Budget
    {
        get;
        init => field = value > 0
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the epsilon budget is {value}: it must be above 0");
    } = double.PositiveInfinity;

    /// <summary>
    /// The noise multiplier of the column statistics, relative to their sensitivity, from 0.05. Setting it charges their two queries to
    /// the budget. Default null: the run computes no statistics.
    /// </summary>
    public double? StatisticsNoiseMultiplier
    {
        get;
        init
        {
            if (value is { } noise) StatisticsNoise.SpendOn(accountant, noise);
            field = value;
        }
    }

    /// <summary>The ε spent so far.</summary>
    public double Epsilon => accountant.CostAt(Delta).Epsilon;

    /// <summary>The privacy parameters and cumulative ε of the last round; null before the first round.</summary>
    public RoundPrivacy? Round { get; private set; }

    /// <summary>The noise of <see cref="RoundPrivacy.ScoreNoiseMultiplier"/>, or null. Setting it charges the budget.</summary>
    internal StatisticsNoise? ScoreNoise
    {
        get;
        init
        {
            if (value is not null) accountant.Spend(new SampledGaussian(1, value.Multiplier), 1);
            field = value;
        }
    }

    private protected RandomSource Source { get; }

    /// <summary>The source of the noise in this process; null for the system's cryptographic generator.</summary>
    internal RandomBytes? Generator => isRepeatable ? Source.Fill : null;

    /// <summary>Returns the mechanism that protects the column statistics.</summary>
    /// <param name="isSecure">Whether the run uses secure aggregation.</param>
    /// <exception cref="ArgumentException"><see cref="StatisticsNoiseMultiplier"/> is not set.</exception>
    internal StatisticsNoise NoiseOfStatistics(bool isSecure) => new(
        this is ClientPrivacy clients ? clients.Scope : PrivacyScope.Samples,
        StatisticsNoiseMultiplier ?? throw new ArgumentException(
            $"the column statistics need noise too: set {nameof(DifferentialPrivacy)}.{nameof(StatisticsNoiseMultiplier)}"),
        isSecure);

    /// <summary>Returns the generator of a client's sampling and noise; null for the system's cryptographic generator.</summary>
    internal RandomBytes? GeneratorOf(int client) => isRepeatable ? new Random(round ^ (client * 0x3779B1)).NextBytes : null;

    private protected bool Allows(PrivacyScope scope, double samplingRate, long steps) => CostWith(scope, samplingRate, steps) <= Budget;

    /// <summary>Accounts for a round, whether or not it completes.</summary>
    private protected void Spend(PrivacyScope scope, double samplingRate, long steps, double clip, bool isByGroup = false)
    {
        double cost = CostWith(scope, samplingRate, steps);
        var spent = new RoundPrivacy(scope, samplingRate, NoiseMultiplier, steps, clip, Delta, cost)
        {
            NoiseIsSeeded = isRepeatable,
            IsByGroup = isByGroup,
        };
        if (cost > Budget)
        {
            throw new InvalidOperationException(
                $"another round would raise epsilon to {cost:0.####} per {spent.Unit}, and {Budget} is allowed: the privacy budget is "
                + "spent");
        }

        spent.SpendOn(accountant);
        // The accountant has had the statistics and the score from the start. The first round records them for an audit.
        Round = Round is null
            ? spent with { StatisticsNoiseMultiplier = StatisticsNoiseMultiplier, ScoreNoiseMultiplier = ScoreNoise?.Multiplier }
            : spent;
        round = (int)Source.NextWord();
    }

    /// <summary>Counts what earlier processes have spent.</summary>
    private protected void Restore(IEnumerable<RoundPrivacy> rounds)
    {
        foreach (RoundPrivacy spent in rounds)
        {
            RoundPrivacy unpaid = spent;
            if (spent.StatisticsNoiseMultiplier == StatisticsNoiseMultiplier) unpaid = unpaid with { StatisticsNoiseMultiplier = null };
            if (spent.ScoreNoiseMultiplier == ScoreNoise?.Multiplier) unpaid = unpaid with { ScoreNoiseMultiplier = null };
            unpaid.SpendOn(accountant);
            Round = spent;
        }
    }

    private double CostWith(PrivacyScope scope, double samplingRate, long steps) =>
        accountant.CostWith(new SampledGaussian(samplingRate, NoiseMultiplier), RoundPrivacy.AccountedSteps(scope, steps), Delta).Epsilon;
}
