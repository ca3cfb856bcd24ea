using System.Globalization;
using Skein.Core.Numerics;

namespace Skein.Training.Data;

/// <summary>
/// Partitions data with quantity skew: the label distribution is the same everywhere, and sizes are drawn from Dir(α, …, α) (Li et al.
/// 2022, "Federated learning on non-IID data silos").
/// </summary>
/// <param name="alpha">The concentration α, above 0: the smaller, the more the sizes differ.</param>
internal sealed class QuantityPartition(double alpha) : DataPartition
{
    private readonly double alpha = CheckConcentration(alpha);

    /// <inheritdoc/>
    public override bool NeedsClasses => false;

    /// <inheritdoc/>
    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"quantity:{alpha}");

    internal override Func<int, double, int> CreateLottery(int classes, int ranks, long seed)
    {
        Func<double, int> choose = Dirichlet.CreateLottery(alpha, ranks, new(seed, 0));
        return (_, draw) => choose(draw);
    }

    private protected override void Deal(IReadOnlyList<long> labels, IReadOnlyList<List<int>> shares, long seed)
    {
        var random = new SplitMix64(seed, 0);
        int[] samples = [.. Enumerable.Range(0, labels.Count)];
        random.Shuffle<int>(samples);
        Dirichlet.Deal(alpha, samples, shares, ref random);
    }
}
