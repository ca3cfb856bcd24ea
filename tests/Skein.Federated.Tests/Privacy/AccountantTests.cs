using MathNet.Numerics;
using Skein.Federated.Devices.Privacy.Accounting;

namespace Skein.Federated.Tests.Privacy;

/// <summary>What a training costs in privacy, against published values and closed forms.</summary>
[Trait("Tier", "Full")]
public sealed class AccountantTests
{
    // Opacus and TensorFlow Privacy publish these; the latter round to two digits.
    [Theory]
    [InlineData(0.04, 1.5, 2250, RenyiConversion.Improved, 7.32911117, 1e-8)]
    [InlineData(256 / 60000.0, 1.3, 15 * 234, RenyiConversion.Classic, 1.19, 0.005)]
    [InlineData(256 / 60000.0, 1.1, 60 * 234, RenyiConversion.Classic, 3.01, 0.005)]
    [InlineData(256 / 60000.0, 0.7, 45 * 234, RenyiConversion.Classic, 7.10, 0.005)]
    internal void Renyi_accounting_gives_the_published_epsilon(
        double samplingRate, double noise, int steps, RenyiConversion conversion, double published, double rounding)
    {
        Assert.Equal(published, Cost(new RenyiAccountant(conversion), samplingRate, noise, steps).Epsilon, rounding);
    }

    [Fact]
    public void The_published_order_is_the_best() => Assert.Equal(3.9, Cost(new RenyiAccountant(), 0.04, 1.5, 2250).Order);

    // Opacus publishes the upper end of an interval that is 0.02 wide.
    [Fact]
    public void Privacy_losses_give_the_published_epsilon() =>
        Assert.InRange(Cost(new PrivacyLossAccountant(), 0.04, 1.5, 2250).Epsilon, 6.777395712 - 0.02, 6.777395712);

    // They are sought until epsilon is within 0.01 of 8.
    [Theory]
    [InlineData(false, 1.416)]
    [InlineData(true, 1.34766)]
    public void The_noise_for_a_budget_is_the_published_one(bool isTight, double published)
    {
        Func<PrivacyAccountant> newAccountant = isTight ? static () => new PrivacyLossAccountant() : static () => new RenyiAccountant();

        double noise = PrivacyAccountant.NoiseFor(newAccountant, 0.04, 2250, 1e-5, epsilon: 8);

        Assert.Equal(published, noise, 0.002);
        Assert.InRange(Cost(newAccountant(), 0.04, noise, 2250).Epsilon, 7.999, 8);
    }

    // For whole orders the moment is a finite sum (Mironov, Talwar and Zhang 2019, section 3.3).
    [Theory]
    [InlineData(0.01, 0.8, 2)]
    [InlineData(0.01, 0.8, 17)]
    [InlineData(0.3, 0.4, 5)]
    [InlineData(0.001, 12, 64)]
    [InlineData(1, 2, 9)]
    public void A_moment_of_a_whole_order_is_the_binomial_sum(double samplingRate, double noise, int order)
    {
        double sum = Enumerable.Range(0, order + 1).Sum(k => SpecialFunctions.Binomial(order, k) * Math.Pow(samplingRate, k)
            * Math.Pow(1 - samplingRate, order - k) * Math.Exp(k * (k - 1) / (2 * noise * noise)));

        Assert.Equal(Math.Log(sum), new SampledGaussian(samplingRate, noise).LogMoment(order), 1e-13 + (1e-13 * Math.Log(sum)));
    }

    // Without sampling, steps are one step with less noise, whose delta is known (Balle and Wang 2018, theorem 8).
    [Theory]
    [InlineData(1, 1, 1e-5)]
    [InlineData(5, 1, 1e-5)]
    [InlineData(30, 1000, 1e-6)]
    [InlineData(2, 10, 1e-9)]
    [InlineData(50, 100, 1e-3)]
    [InlineData(300, 100_000, 1e-9)]
    [InlineData(1000, 1_000_000, 1e-8, Traits = ["Duration", "Long"])]
    [InlineData(0.3, 3, 1e-10)]
    public void Privacy_losses_without_sampling_give_the_exact_epsilon(double noise, int steps, double delta)
    {
        double epsilon = Cost(new PrivacyLossAccountant(), 1, noise, steps, delta).Epsilon;

        double exact = Exact(Math.Sqrt(steps) / noise, delta);
        Assert.InRange(epsilon, exact, exact * 1.001);
    }

    // Of one step, delta is the difference of two tails.
    [Theory]
    [InlineData(0.1, 1, 1e-5)]
    [InlineData(0.01, 0.6, 1e-6)]
    public void The_privacy_loss_of_one_sampled_step_gives_the_exact_epsilon(double samplingRate, double noise, double delta)
    {
        var mechanism = new SampledGaussian(samplingRate, noise);
        double exact = Solve(Delta, delta);

        Assert.InRange(Cost(new PrivacyLossAccountant(), samplingRate, noise, 1, delta).Epsilon, exact, exact * 1.001);

        double Delta(double epsilon)
        {
            double outcome = mechanism.OutcomeAt(epsilon), without = Tail(outcome);
            return (samplingRate * Tail(outcome - (1 / noise))) + ((1 - samplingRate - Math.Exp(epsilon)) * without);
        }
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void More_steps_more_sampling_and_less_noise_cost_more(bool isTight)
    {
        double usual = Epsilon(0.01, 1, 1000);

        Assert.True(Epsilon(0.01, 1, 1100) > usual);
        Assert.True(Epsilon(0.011, 1, 1000) > usual);
        Assert.True(Epsilon(0.01, 0.95, 1000) > usual);
        Assert.True(usual > 0);

        double Epsilon(double samplingRate, double noise, int steps) =>
            Cost(isTight ? new PrivacyLossAccountant() : new RenyiAccountant(), samplingRate, noise, steps).Epsilon;
    }

    [Theory]
    [InlineData(0.001, 0.7, 100_000)]
    [InlineData(0.02, 1.1, 500)]
    [InlineData(0.5, 8, 200)]
    [InlineData(1, 3, 10)]
    public void Privacy_losses_never_give_more_than_Renyi_accounting(double samplingRate, double noise, int steps)
    {
        double loss = Cost(new PrivacyLossAccountant(), samplingRate, noise, steps).Epsilon;

        Assert.InRange(loss, 0, Cost(new RenyiAccountant(), samplingRate, noise, steps).Epsilon);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Steps_counted_one_by_one_and_with_others_add_up(bool isTight)
    {
        PrivacyAccountant apart = isTight ? new PrivacyLossAccountant() : new RenyiAccountant();
        for (int step = 0; step < 40; step++) apart.Spend(new SampledGaussian(0.05, 1));
        double before = apart.CostAt(1e-5).Epsilon;
        Assert.Equal(Cost(isTight ? new PrivacyLossAccountant() : new RenyiAccountant(), 0.05, 1, 40).Epsilon, before);

        apart.Spend(new SampledGaussian(1, 20), 10);
        double together = apart.CostAt(1e-5).Epsilon;
        double other = Cost(isTight ? new PrivacyLossAccountant() : new RenyiAccountant(), 1, 20, 10).Epsilon;

        Assert.InRange(together, Math.Max(before, other), before + other);
    }

    [Fact]
    public void What_cannot_be_is_refused()
    {
        Assert.Equal(new PrivacyCost(0, null), new RenyiAccountant().CostAt(1e-5));
        Assert.Contains("sampling rate is 1.5", Assert.Throws<ArgumentOutOfRangeException>(
            static () => new SampledGaussian(1.5, 1)).Message);
        Assert.Contains("noise multiplier is NaN", Assert.Throws<ArgumentOutOfRangeException>(
            static () => new SampledGaussian(0.1, double.NaN)).Message);
        Assert.Contains("delta is 0", Assert.Throws<ArgumentOutOfRangeException>(static () => new RenyiAccountant().CostAt(0)).Message);
        Assert.Throws<ArgumentException>(static () => new RenyiAccountant().Spend(default));
        Assert.Contains("delta is 1E-09, and after 1000000 steps", Assert.Throws<ArgumentException>(
            static () => Cost(new PrivacyLossAccountant(), 1, 1000, 1_000_000, 1e-9)).Message);
        Assert.Contains("unreachable in 1000 steps", Assert.Throws<ArgumentException>(
            static () => PrivacyAccountant.NoiseFor(static () => new RenyiAccountant(), 1, 1000, 1e-5, 1e-6)).Message);
    }

    private static PrivacyCost Cost(PrivacyAccountant accountant, double samplingRate, double noise, int steps, double delta = 1e-5)
    {
        accountant.Spend(new SampledGaussian(samplingRate, noise), steps);
        return accountant.CostAt(delta);
    }

    private static double Exact(double sensitivity, double delta) => Solve(epsilon =>
        Tail((epsilon / sensitivity) - (sensitivity / 2)) - (Math.Exp(epsilon) * Tail((epsilon / sensitivity) + (sensitivity / 2))), delta);

    /// <summary>Returns where a falling function has that value, to the last digit: root finders end where it is only about
    /// 1e-12.</summary>
    private static double Solve(Func<double, double> falling, double value)
    {
        double low = 0, high = 500;
        for (double middle = high / 2; middle > low && middle < high; middle = (low + high) / 2)
        {
            if (falling(middle) > value) low = middle;
            else high = middle;
        }

        return low;
    }

    private static double Tail(double deviations) => SpecialFunctions.Erfc(deviations / Math.Sqrt(2)) / 2;
}
