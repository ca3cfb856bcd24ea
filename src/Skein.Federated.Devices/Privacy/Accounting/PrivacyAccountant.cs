namespace Skein.Federated.Devices.Privacy.Accounting;

/// <summary>
/// Accumulates the privacy cost of the steps of a run. A step with an empty sample counts like any other. Not thread-safe.
/// </summary>
/// <remarks>
/// The cost holds only for Poisson sampling. Shuffled batches of a fixed size cost more: count them with a sampling rate of 1.
/// </remarks>
internal abstract class PrivacyAccountant
{
    private readonly Dictionary<SampledGaussian, long> spent = [];

    private protected PrivacyAccountant()
    {
    }

    /// <summary>The mechanisms that were used, each with its steps.</summary>
    private protected IReadOnlyDictionary<SampledGaussian, long> Spent => spent;

    /// <summary>Adds the privacy cost of a number of steps that use the given sampling rate and noise.</summary>
    /// <param name="mechanism">The sampling and noise of each step.</param>
    /// <param name="steps">How many, 0 or more.</param>
    public void Spend(SampledGaussian mechanism, long steps = 1)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(steps);
        if (mechanism == default)
        {
            throw new ArgumentException(
                "the mechanism has no noise: construct it with a sampling rate and a noise multiplier", nameof(mechanism));
        }

        if (steps > 0) spent[mechanism] = spent.GetValueOrDefault(mechanism) + steps;
    }

    /// <summary>Returns the total privacy cost ε of all recorded steps at the given δ.</summary>
    /// <param name="delta">The δ of the guarantee, between 0 and 1: well below one over the number of records.</param>
    public PrivacyCost CostAt(double delta)
    {
        if (!(delta is > 0 and < 1))
        {
            throw new ArgumentOutOfRangeException(
                nameof(delta), $"delta is {delta}: it must be between 0 and 1, and well below one over the number of records");
        }

        return spent.Count == 0 ? new PrivacyCost(0, null) : Compute(delta);
    }

    /// <summary>Returns what all steps and some more would have cost.</summary>
    public PrivacyCost CostWith(SampledGaussian next, long steps, double delta)
    {
        Spend(next, steps);
        try
        {
            return CostAt(delta);
        }
        finally
        {
            if ((spent[next] -= steps) == 0) spent.Remove(next);
        }
    }

    /// <summary>
    /// Returns the smallest noise multiplier for which the given number of steps stays within an (ε, δ) budget, rounded up to 5 digits.
    /// </summary>
    /// <param name="newAccountant">Creates an empty accountant.</param>
    /// <param name="samplingRate">Of each step, above 0 and at most 1.</param>
    /// <param name="steps">How many, 1 or more.</param>
    /// <param name="delta">As for <see cref="CostAt"/>.</param>
    /// <param name="epsilon">The budget, above 0.</param>
    /// <exception cref="ArgumentException">No noise multiplier up to a million is enough.</exception>
    public static double NoiseFor(Func<PrivacyAccountant> newAccountant, double samplingRate, long steps, double delta, double epsilon)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(steps, 1);
        if (!(epsilon > 0 && double.IsFinite(epsilon)))
        {
            throw new ArgumentOutOfRangeException(nameof(epsilon), $"the epsilon budget is {epsilon}: it must be above 0");
        }

        double enough = 1;
        while (!IsEnough(enough))
        {
            enough *= 2;
            if (enough > 1e6)
            {
                throw new ArgumentException(
                    $"epsilon {epsilon} at delta {delta} is unreachable in {steps} steps at any noise level: raise epsilon, or train "
                    + "fewer steps");
            }
        }

        double tooLittle = enough / 2;
        while (IsEnough(tooLittle))
        {
            (enough, tooLittle) = (tooLittle, tooLittle / 2);
            if (tooLittle < SampledGaussian.MinNoise) return enough;
        }

        while (enough - tooLittle > 1e-5 * enough)
        {
            double middle = (enough + tooLittle) / 2;
            if (IsEnough(middle)) enough = middle;
            else tooLittle = middle;
        }

        return enough;

        bool IsEnough(double noiseMultiplier)
        {
            PrivacyAccountant accountant = newAccountant();
            accountant.Spend(new SampledGaussian(samplingRate, noiseMultiplier), steps);
            return accountant.CostAt(delta).Epsilon <= epsilon;
        }
    }

    private protected abstract PrivacyCost Compute(double delta);
}
