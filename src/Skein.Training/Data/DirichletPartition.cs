using System.Globalization;
using Skein.Core.Numerics;

namespace Skein.Training.Data;

/// <summary>Partitions data with label skew drawn from a Dirichlet distribution, the usual model of non-IID data.</summary>
/// <remarks>
/// For each class, the ranks' shares of its samples are drawn from Dir(α, …, α) (Yurochkin et al. 2019, as Hsu et al. 2019
/// measure the effects of): α of 0.1 gives each rank few classes, 100 about the same mix to all.
/// </remarks>
/// <param name="alpha">The concentration α, above 0.</param>
public sealed class DirichletPartition(double alpha) : DataPartition
{
    internal double Concentration { get; } = CheckConcentration(alpha);

    /// <inheritdoc/>
    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"dirichlet:{Concentration}");

    internal override Func<int, double, int> CreateLottery(int classes, int ranks, long seed)
    {
        Func<double, int>[] ofClasses =
            [.. Enumerable.Range(0, classes).Select(label => Dirichlet.CreateLottery(Concentration, ranks, new(seed, label)))];
        return (label, draw) => ofClasses[label](draw);
    }

    private protected override void Deal(IReadOnlyList<long> labels, IReadOnlyList<List<int>> shares, long seed)
    {
        IEnumerable<IGrouping<long, int>> groups = Enumerable.Range(0, labels.Count).GroupBy(sample => labels[sample]);
        foreach (IGrouping<long, int> group in groups.OrderBy(static group => group.Key))
        {
            var random = new SplitMix64(seed, unchecked(group.Key ^ 0x5D1A));
            int[] samples = [.. group];
            random.Shuffle<int>(samples);
            Dirichlet.Deal(Concentration, samples, shares, ref random);
        }
    }
}
