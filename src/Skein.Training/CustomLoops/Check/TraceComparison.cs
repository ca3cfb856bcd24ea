using System.Globalization;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// The differences between the updates of two runs. They form one series over the steps for each optimizer and quantity: the learning rate,
/// the loss, each parameter's gradient, and the size of the update.
/// </summary>
/// <remarks>
/// A series differs if it exceeds a small tolerance in a quarter of the steps, or a large one in any step. One small gap is tolerated,
/// because rounding now and then flips a ReLU. Both tolerances rise to a multiple of the largest gap that a <em>control</em> run has shown,
/// which differs from the reference only in its rounding and its random numbers. With such noise, half of the steps must differ.
/// </remarks>
internal sealed class TraceComparison
{
    private const double NoiseFactor = 3;

    // A gradient that is mathematically zero is pure rounding, so a gap is also relative to this fraction of the model's gradient.
    private const double GradientFloor = 1e-2;

    // The relative rounding of a step with 16-bit weights.
    private const double HalfNoise = 0.02;

    private readonly List<Gap> gaps = [];
    private readonly bool hasHalfWeights;

    // The first step that only one run takes, or that the runs take at different positions; null if there is none.
    private readonly long? strayStep;

    /// <summary>Compares the updates of <paramref name="actual"/> with those that the other run has made after the same step.</summary>
    public TraceComparison(CheckTrace expected, CheckTrace actual)
    {
        hasHalfWeights = expected.HasHalfWeights;
        TracedUpdate[] reference = [.. expected.Updates.Where(update => update.Step > actual.FirstStep)];
        ILookup<int, TracedUpdate> byOptimizer = reference.ToLookup(static update => update.Optimizer);
        for (int i = 0; i < Math.Max(reference.Length, actual.Updates.Count); i++)
        {
            TracedUpdate? first = reference.ElementAtOrDefault(i);
            TracedUpdate? second = actual.Updates.ElementAtOrDefault(i);
            if (first is null || second is null || (first.Position, first.Optimizer) != (second.Position, second.Optimizer))
            {
                // A validation in another order may stop any two runs early in different epochs.
                bool mayStopByChance = expected.HasUnseededOrder && (first is null || second is null);
                if (!mayStopByChance) strayStep = (first ?? second)!.Step;
                break;
            }

            // A loss may pass through zero.
            AddGaps(first, second, typicalLoss: byOptimizer[first.Optimizer].Average(static update => Math.Abs(update.Loss)));
        }
    }

    private enum Quantity
    {
        Rate,
        Loss,
        Gradient,
        Movement,
        ModelGradient,
    }

    /// <summary>For a control run, whether it differs by more than rounding in float32, so that it could hide a fault.</summary>
    public bool IsNoisy => hasHalfWeights || strayStep is not null || IsMostlyAbove(Quantity.Loss, 3e-5)
        || IsMostlyAbove(Quantity.ModelGradient, 0.02) || DiffersInFirstStep;

    // The control's rounding differs only from its second step on, so this shows even weak noise, and needs no loss.
    private bool DiffersInFirstStep => gaps.Exists(static gap => gap is { Step: 1, Series.Quantity: Quantity.ModelGradient, Size: > 1e-5 });

    /// <summary>Returns the first difference; null if there is none.</summary>
    /// <param name="control">The comparison of a control run with the same reference; null to assume no noise.</param>
    /// <param name="isSameSplit">Whether both runs split the batches alike, so that their losses are rounded alike.</param>
    public RunDifference? FindDifference(TraceComparison? control, bool isSameSplit = false)
    {
        bool isNoisy = control?.IsNoisy == true;
        double minNoise = control?.hasHalfWeights == true ? HalfNoise : 0;
        ILookup<Series, double>? noise = control?.gaps.ToLookup(static gap => gap.Series, static gap => gap.Size);
        List<Gap> found = [];
        foreach (IGrouping<Series, Gap> series in gaps.GroupBy(static gap => gap.Series))
        {
            double[] noiseGaps = [.. noise?[series.Key] ?? []];
            if (series.Key.Quantity == Quantity.ModelGradient || (isNoisy && noiseGaps.Length < GradientBias.MinSteps)) continue;
            double limit = NoiseFactor * noiseGaps.Append(minNoise).Max();
            (double small, double large) = ChooseTolerances(series.Key.Quantity, isSameSplit);
            Gap[] above = [.. series.Where(gap => gap.Size > Math.Max(small, limit))];
            bool isFrequent = (isNoisy ? 2 : 4) * above.Length >= series.Count();
            if (isFrequent || (!isNoisy && Array.Exists(above, gap => gap.Size > large))) found.AddRange(above);
        }

        if (found.Count > 0) return Describe([.. found.GroupBy(static gap => gap.Step).MinBy(static step => step.Key)!]);
        // Random numbers may decide whether a step is taken.
        if (strayStep is not { } stray || isNoisy) return null;
        return new RunDifference(stray, "the runs step or stop in different iterations", []) { IsOfControlFlow = true };
    }

    private static (double Small, double Large) ChooseTolerances(Quantity quantity, bool isSameSplit) => quantity switch
    {
        Quantity.Rate => (1e-6, 1e-4),
        Quantity.Loss => isSameSplit ? (3e-6, 1e-4) : (2e-5, 1e-3),
        _ => (1e-3, 0.1),
    };

    private static double Norm(IEnumerable<double> values) => Math.Sqrt(values.Sum(static value => value * value));

    // A NaN in only one run is a difference. One in the reference has already ended the check.
    private static double Relate(double distance, double scale)
    {
        if (distance == 0) return 0;
        return double.IsFinite(distance) ? distance / scale : double.PositiveInfinity;
    }

    private static string Format(double value) => value.ToString("G6", CultureInfo.InvariantCulture);

    private bool IsMostlyAbove(Quantity quantity, double limit) => gaps
        .Where(gap => gap.Series.Quantity == quantity).GroupBy(static gap => gap.Series)
        .Any(series => 4 * series.Count(gap => gap.Size > limit) >= series.Count());

    private void AddGaps(TracedUpdate expected, TracedUpdate actual, double typicalLoss)
    {
        foreach ((double first, double second) in expected.Rates.Zip(actual.Rates)) AddNumber(Quantity.Rate, first, second, scale: 0);
        AddNumber(Quantity.Loss, expected.Loss, actual.Loss, typicalLoss);
        AddNumber(Quantity.Movement, expected.Movement, actual.Movement, scale: 0);

        double modelNorm = Norm(expected.Gradients.Values.Select(Norm));
        List<double> distances = [];
        foreach (string name in expected.Gradients.Keys.Union(actual.Gradients.Keys))
        {
            // A missing gradient counts as zero.
            double[] first = expected.Gradients.GetValueOrDefault(name) ?? new double[actual.Gradients[name].Length];
            double[] second = actual.Gradients.GetValueOrDefault(name) ?? new double[first.Length];
            distances.Add(Norm(first.Zip(second, static (a, b) => a - b)));
            Add(Quantity.Gradient, name, Relate(distances[^1], Norm(first) + (GradientFloor * modelNorm)));
        }

        Add(Quantity.ModelGradient, "", Relate(Norm(distances), modelNorm));

        void AddNumber(Quantity quantity, double first, double second, double scale) =>
            Add(quantity, "", Relate(Math.Abs(first - second), Math.Max(Math.Abs(first), scale)), first, second);

        void Add(Quantity quantity, string name, double size, double first = 0, double second = 0) =>
            gaps.Add(new Gap(new Series(expected.Optimizer, quantity, name), expected.Step, size, first, second));
    }

    /// <summary>Puts the gaps of one step into words.</summary>
    private static RunDifference Describe(Gap[] found)
    {
        ILookup<Quantity, Gap> byQuantity = found.ToLookup(static gap => gap.Series.Quantity);
        List<string> clauses = [];
        foreach (Gap rate in byQuantity[Quantity.Rate].Take(1))
        {
            clauses.Add($"the learning rate is {Format(rate.Actual)} instead of {Format(rate.Expected)}");
        }

        foreach (Gap loss in byQuantity[Quantity.Loss].Take(1))
        {
            clauses.Add($"the loss is {Format(loss.Actual)} instead of {Format(loss.Expected)}");
        }

        Gap[] gradients = [.. byQuantity[Quantity.Gradient].OrderByDescending(static gap => gap.Size)];
        string[] names = [.. gradients.Select(static gap => gap.Series.Parameter).Distinct()];
        if (gradients is [var largest, ..])
        {
            string others = names.Length > 3 ? $" and {names.Length - 3} more" : "";
            string size = double.IsFinite(largest.Size)
                ? string.Create(CultureInfo.InvariantCulture, $"off by up to {100 * largest.Size:0.#}%")
                : "NaN or infinite";
            clauses.Add($"the gradient is {size} in {string.Join(", ", names.Take(3))}{others}");
        }

        if (clauses.Count == 0) clauses.Add("the optimizer changes the weights differently, although their gradients are the same");
        return new RunDifference(found[0].Step, string.Join(", and ", clauses), names)
        {
            Optimizer = found[0].Series.Optimizer,
            IsOfRate = byQuantity.Contains(Quantity.Rate),
        };
    }

    private readonly record struct Series(int Optimizer, Quantity Quantity, string Parameter);

    /// <summary>The relative size of a difference in one step, and for a number its two values.</summary>
    private sealed record Gap(Series Series, long Step, double Size, double Expected, double Actual);
}

/// <summary>The first step in which two runs differ.</summary>
/// <param name="Step">The step, from 1.</param>
/// <param name="Description">A clause that says what differs.</param>
/// <param name="Parameters">The parameters whose gradients differ, the largest difference first.</param>
internal sealed record RunDifference(long Step, string Description, IReadOnlyList<string> Parameters)
{
    /// <summary>The index of the optimizer whose update differs.</summary>
    public int Optimizer { get; init; }

    /// <summary>Whether a learning rate differs.</summary>
    public bool IsOfRate { get; init; }

    /// <summary>Whether the runs take their steps in different iterations.</summary>
    public bool IsOfControlFlow { get; init; }
}
