namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Looks for a systematic difference between one optimizer's gradients on several ranks and on one. Random noise averages out over the
/// steps, and a fault does not, so this finds faults that are smaller than the noise of a single step.
/// </summary>
/// <remarks>
/// It uses two t-tests for each parameter: of the gradient's scale, and of its mean difference. Both assume only that a right port's
/// gradient has the expectation of one process's. Its variance may be lower, as when each rank draws its own factor for mixup.
/// </remarks>
internal sealed class GradientBias
{
    /// <summary>With fewer steps, nothing is known about the noise.</summary>
    public const int MinSteps = 8;

    // A smaller bias can be right, as when mixup pairs the samples within each rank's part.
    private const double MinBias = 0.2;

    // A check that would miss a bias of this size would miss a summed loss.
    private const double SumBias = 0.4;

    private readonly TracedUpdate[][] steps;

    /// <param name="steps">For each step, the update of the reference, that on several ranks, and that of the control run.</param>
    private GradientBias(TracedUpdate[][] steps) => this.steps = steps;

    /// <summary>The step of the first update.</summary>
    public long FirstStep => steps[0][0].Step;

    /// <summary>The optimizer's index in its loop.</summary>
    public int Optimizer => steps[0][0].Optimizer;

    /// <summary>The factor by which the ranks' gradients are those of one process. The control's own noise keeps it unbiased.</summary>
    public double Scale => Names.Sum(name => SumProducts(name, 1, 2)) / Names.Sum(name => SumProducts(name, 0, 2));

    /// <summary>The ratio of the gradients' norms. It is close to <see cref="Scale"/> only if their directions agree.</summary>
    public double NormRatio => Math.Sqrt(Names.Sum(name => SumProducts(name, 1, 1)) / Names.Sum(name => SumProducts(name, 0, 0)));

    /// <summary>Whether the noise is small enough for a summed loss to show.</summary>
    public bool IsSensitive => steps.Length >= MinSteps && IsEnough(Names.Count(name => Threshold * TestScale(name).Error < SumBias));

    private IEnumerable<string> Names => steps.SelectMany(static step => step[0].Gradients.Keys).Distinct();

    private double SquaredNorm => field > 0 ? field : field = Names.Sum(name => SumProducts(name, 0, 0));

    // The t-value that chance exceeds about once in 100,000 tests.
    private double Threshold => 5 + (40.0 / steps.Length);

    /// <summary>Returns the test of each optimizer, over the updates that all three runs have made at the same positions.</summary>
    public static GradientBias[] Measure(CheckTrace reference, CheckTrace ranks, CheckTrace control) =>
    [
        .. reference.Updates.Zip(ranks.Updates, control.Updates)
            .Select(static step => new[] { step.First, step.Second, step.Third })
            .TakeWhile(static step => step.DistinctBy(static update => (update.Position, update.Optimizer)).Count() == 1)
            .GroupBy(static step => step[0].Optimizer, static (_, steps) => new GradientBias([.. steps])),
    ];

    /// <summary>Returns the parameters whose gradients are biased; none if chance could explain them.</summary>
    /// <param name="isControlIndependent">False if the control has repeated the reference's noise, which would pass for a scale.</param>
    public string[] FindParameters(bool isControlIndependent)
    {
        if (steps.Length < MinSteps) return [];
        string[] biased = [.. Names.Where(name => IsBiased(TestMean(name)) || (isControlIndependent && IsBiased(TestScale(name))))];
        return IsEnough(biased.Length) ? biased : [];
    }

    private static double Dot(double[] first, double[] second) => first.Zip(second, static (a, b) => a * b).Sum();

    // Of hundreds of parameters, one may stand out by chance.
    private bool IsEnough(int parameters) => parameters > 0 && parameters >= Math.Min(2, Names.Count());

    private bool IsBiased((double Bias, double Error) test) => test.Bias > MinBias && test.Bias > Threshold * test.Error;

    private double[][] ReadGradients(string name, int run)
    {
        // A missing gradient counts as zero.
        int length = steps.Max(step => step[0].Gradients.GetValueOrDefault(name)?.Length ?? 0);
        return [.. steps.Select(step => step[run].Gradients.GetValueOrDefault(name) ?? new double[length])];
    }

    private double SumProducts(string name, int first, int second) =>
        ReadGradients(name, first).Zip(ReadGradients(name, second), Dot).Sum();

    /// <summary>Returns the distance of a parameter's scale from 1, and its standard error.</summary>
    private (double Bias, double Error) TestScale(string name)
    {
        double signal = SumProducts(name, 0, 2) / steps.Length;
        if (signal <= 0 || IsOnlyRounding(name)) return (0, double.PositiveInfinity);
        double[][] control = ReadGradients(name, 2);
        double[] ofReference = [.. ReadGradients(name, 0).Zip(control, Dot)];
        double[] ofRanks = [.. ReadGradients(name, 1).Zip(control, Dot)];
        return Estimate([.. ofRanks.Zip(ofReference, static (a, b) => new[] { a - b })], unit: signal);
    }

    /// <summary>Returns the norm of the mean difference of a parameter's gradients, relative to theirs, and its standard error.</summary>
    private (double Bias, double Error) TestMean(string name)
    {
        if (IsOnlyRounding(name)) return (0, double.PositiveInfinity);
        double[][] differences =
            [.. ReadGradients(name, 1).Zip(ReadGradients(name, 0), static (a, b) => a.Zip(b, static (x, y) => x - y).ToArray())];
        return Estimate(differences, unit: Math.Sqrt(SumProducts(name, 0, 0) / steps.Length));
    }

    // Such as the gradient of a bias before batch norm, which is mathematically zero.
    private bool IsOnlyRounding(string name) => SumProducts(name, 0, 0) <= 1e-8 * SquaredNorm;

    private static (double Mean, double Error) Estimate(double[][] samples, double unit)
    {
        int count = samples.Length;
        double[] mean = [.. samples[0].Select((_, index) => samples.Average(sample => sample[index]))];
        double variance = samples.Sum(sample => sample.Zip(mean, static (a, b) => (a - b) * (a - b)).Sum()) / (count - 1);
        return (Math.Sqrt(Dot(mean, mean)) / unit, Math.Sqrt(variance / count) / unit);
    }
}
