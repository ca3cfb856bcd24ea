using System.Numerics;

namespace Skein.Export.Capture;

/// <summary>Input axes that share one dynamic size.</summary>
/// <param name="Name">The name of the size.</param>
/// <param name="Members">The axes.</param>
/// <param name="Sizes">Sizes above 1 that the module accepts: those to trace, then those kept for verification.</param>
/// <param name="Maximum">The largest size that must work; null if there is no limit.</param>
internal sealed record AxisGroup(string Name, IReadOnlyList<(int Input, int Axis)> Members, long[] Sizes, long? Maximum = null)
{
    /// <summary>The largest size whose tensors fit the memory budget. Only a leading axis has one.</summary>
    public long Affordable { get; init; } = long.MaxValue;
}

/// <summary>Finds the dynamic axes, and sizes for them, by running the module.</summary>
/// <param name="runner">The module.</param>
/// <param name="sampler">Creates its inputs.</param>
/// <param name="exampleBytes">The size of the tensors that the module computes from the examples.</param>
internal sealed class AxisSearch(ModuleRunner runner, InputSampler sampler, double exampleBytes)
{
    /// <summary>How many different sizes of an axis are traced. Five leave three checks on a formula with two coefficients.</summary>
    public const int TracedSizes = 5;

    private const int WantedSizes = TracedSizes + 2, FewestSizes = 4, FewestDeclaredSizes = 2, MaxEqualAxes = 8;

    // For the tensors of one pass. It does not depend on the machine, so that the export does not either.
    private const double BudgetBytes = 128 << 20;

    // 2 comes late: an axis of one less has size 1, for which LibTorch skips calls such as contiguous.
    private static readonly long[] SmallSizes = [3, 7, 5, 11, 4, 2, 6, 9, 8, 12, 16, 10];

    private readonly List<AxisGroup> groups = [];
    private readonly long[][] shapes = sampler.Shapes;

    /// <summary>Returns every group of axes whose size can change on its own.</summary>
    public List<AxisGroup> Discover()
    {
        IEnumerable<(int Input, int Axis)> axes = shapes.SelectMany((shape, input) => shape.Select((_, axis) => (input, axis)));
        foreach (var sameSize in axes.Where(axis => SizeOf(axis) > 0).OrderBy(static axis => axis.Axis).GroupBy(SizeOf))
        {
            (int Input, int Axis)[] equal = [.. sameSize];
            // Axes that accept only some sizes come last: a reshape with -1 lets a part of a group change by multiples.
            foreach ((int Input, int Axis)[] members in Subsets(equal).Where(AcceptsNeighbours).Concat(Subsets(equal)))
            {
                if (members.Any(IsTaken) || FindSizes(members, null, isGuess: true) is not { Length: >= FewestSizes } sizes) continue;
                groups.Add(new AxisGroup(NameFor(members), members, sizes) { Affordable = FindAffordable(members) });
            }

            // An axis of size 1 broadcasts, so its partner changed without it.
            foreach ((int Input, int Axis) axis in equal.Where(axis => sameSize.Key == 1 && !IsTaken(axis))) JoinPartner(axis);
        }

        return groups;
    }

    /// <summary>Returns the groups that the user declared.</summary>
    /// <exception cref="ArgumentException">An axis does not exist, or the module does not accept other sizes for it.</exception>
    public List<AxisGroup> Resolve(IReadOnlyList<DynamicAxis> declared)
    {
        foreach (IGrouping<string, DynamicAxis> named in declared.GroupBy(static axis => axis.Name))
        {
            (int Input, int Axis)[] members = [.. named.Select(static axis => (axis.Input, axis.Axis))];
            if (string.IsNullOrEmpty(named.Key)
                || members.Any(axis => !Exists(axis) || IsTaken(axis) || SizeOf(axis) != SizeOf(members[0])))
            {
                throw new ArgumentException(
                    $"the dynamic axes named '{named.Key}' must exist in the examples with one size above 0, and have no other name");
            }

            long? maximum = named.Min(static axis => axis.Maximum);
            long[] sizes = FindSizes(members, maximum, isGuess: false);
            if (sizes.Length < FewestDeclaredSizes)
            {
                throw new ArgumentException($"the module accepts only the size {SizeOf(members[0])} for '{named.Key}'");
            }

            groups.Add(new AxisGroup(named.Key, members, sizes, maximum) { Affordable = FindAffordable(members) });
        }

        return groups;
    }

    private static IEnumerable<(int Input, int Axis)[]> Subsets((int Input, int Axis)[] axes) => axes.Length > MaxEqualAxes
        ? [.. axes.Select(static axis => new[] { axis }), .. axes.GroupBy(static axis => axis.Axis).Select(static same => same.ToArray())]
        : Enumerable.Range(1, (1 << axes.Length) - 1).OrderBy(static bits => BitOperations.PopCount((uint)bits))
            .Select(bits => axes.Where((_, index) => (bits >> index & 1) == 1).ToArray());

    private long SizeOf((int Input, int Axis) axis) => shapes[axis.Input][axis.Axis];

    private bool Exists((int Input, int Axis) axis) =>
        (uint)axis.Input < shapes.Length && (uint)axis.Axis < shapes[axis.Input].Length && SizeOf(axis) > 0;

    private bool IsTaken((int Input, int Axis) axis) => groups.Any(group => group.Members.Contains(axis));

    private long FindAffordable((int Input, int Axis)[] members) =>
        members[0].Axis == 0 ? (long)(SizeOf(members[0]) * BudgetBytes / Math.Max(1, exampleBytes)) : long.MaxValue;

    private bool AcceptsNeighbours((int Input, int Axis)[] members)
    {
        long size = SizeOf(members[0]);
        long[] neighbours = size > 3 ? [size - 1, size - 2] : [size + 1, size + 2];
        return !members.Any(IsTaken) && neighbours.All(one => Accepts([.. groups, new AxisGroup("", members, [one])]));
    }

    private string NameFor((int Input, int Axis)[] members)
    {
        (int input, int axis) = members[0];
        string name = axis == 0 ? "batch" : shapes[input].Length == 4 && axis > 1 ? (axis == 2 ? "height" : "width") : "length";
        return groups.Any(group => group.Name == name) ? $"{name}{groups.Count}" : name;
    }

    private void JoinPartner((int Input, int Axis) axis)
    {
        int partner = groups.FindIndex(group => SizeOf(group.Members[0]) == 1 && group.Members.All(member => member.Input != axis.Input)
            && Accepts([.. groups.Select(other => other == group ? Joined(group) : other)]));
        if (partner >= 0) groups[partner] = Joined(groups[partner]);

        AxisGroup Joined(AxisGroup group) => group with { Members = [.. group.Members, axis] };
    }

    private long[] FindSizes((int Input, int Axis)[] members, long? maximum, bool isGuess)
    {
        long size = SizeOf(members[0]);
        var tried = new Dictionary<long, bool>();
        // Rounding in a pooling layer lets a fixed size vary slightly, but not by a factor of two.
        if (isGuess && !(size >= 4 && Works(size / 2)) && !Works(2 * size)) return [];

        // Small sizes are cheap for a batch, but would collapse an image to one pixel in the deeper layers.
        long[] near =
        [
            size, size + 1, 2 * size, size - 3, size + 6, (3 * size / 2) + 1, 3 * size / 4, size + 3, size / 2, 3 * size / 2, size - 1,
            (size / 2) + 1, 5 * size / 4, 7 * size / 4, size - 2, 3 * size, size / 4, 4 * size, 5 * size,
        ];
        long[] candidates = size < 8 || members[0].Axis == 0 ? [.. SmallSizes, .. near] : [.. near, .. SmallSizes];
        long[] allowed = [.. candidates.Distinct().Where(one => one > 1 && !(one > maximum))];
        long affordable = FindAffordable(members);
        long[] sizes = [.. allowed.Where(one => one <= affordable && Works(one)).Take(WantedSizes)];
        int fewest = isGuess ? FewestSizes : FewestDeclaredSizes;
        if (sizes.Length < fewest) sizes = [.. sizes, .. allowed.Except(sizes).Order().Where(Works).Take(fewest - sizes.Length)];
        // A module that grows a cached table now holds it at full size.
        if (maximum is { } largest) Works(largest);

        // Two groups whose sizes are on one line could not be told apart in a formula.
        var random = new Random(groups.Count);
        for (int attempt = 0; attempt < 20 && groups.Any(group => AreCollinear(group.Sizes, sizes)); attempt++) random.Shuffle(sizes);
        return sizes;

        bool Works(long one) =>
            tried.TryGetValue(one, out bool works) ? works : tried[one] = Accepts([.. groups, new AxisGroup("", members, [one])]);
    }

    private static bool AreCollinear(long[] x, long[] y) => y.Length > 2
        && Enumerable.Range(2, TracedSizes - 2)
            .All(i => (x[i % x.Length] - x[0]) * (y[1] - y[0]) == (y[i % y.Length] - y[0]) * (x[1] - x[0]));

    private bool Accepts(AxisGroup[] axes)
    {
        using var scope = NewDisposeScope();
        // Odd sizes fit fewer reshapes by accident.
        long[] sizes = [.. axes.Select(static group => group.Sizes.OrderBy(static size => (size % 2 == 0, size)).First())];
        return runner.TryRun(sampler.Create(axes, sizes)) is not null;
    }
}
