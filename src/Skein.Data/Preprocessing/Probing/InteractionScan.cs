using System.Runtime.CompilerServices;

namespace Skein.Data.Preprocessing.Probing;

/// <summary>A feature whose values are divided into at most <see cref="Count"/> bins.</summary>
/// <param name="Bins">Each row's bin.</param>
/// <param name="IsOrdered">Whether neighboring bins may be merged.</param>
internal sealed record BinnedFeature(byte[] Bins, bool IsOrdered)
{
    public const int Count = 16;

    /// <summary>Gives each of the most frequent values a bin, and the others the last one.</summary>
    public static BinnedFeature OfCategory(float[] values)
    {
        Dictionary<float, int> ranks = values.CountBy(static value => value).OrderByDescending(static value => value.Value).Index()
            .ToDictionary(static value => value.Item.Key, static value => value.Index);
        return new(Array.ConvertAll(values, value => (byte)Math.Min(ranks[value], Count - 1)), IsOrdered: false);
    }

    /// <summary>Bins numbers by their quantiles, unless they have only a few values.</summary>
    public static BinnedFeature OfNumber(float[] values)
    {
        if (values.Distinct().Count() <= Count / 2) return OfCategory(values);
        Dictionary<float, byte> bins = [];
        int below = 0;
        foreach ((float value, int count) in values.Order().CountBy(static value => value))
        {
            bins[value] = (byte)(Count * (below + (count / 2)) / values.Length);
            below += count;
        }

        return new(Array.ConvertAll(values, value => bins[value]), IsOrdered: true);
    }
}

/// <summary>
/// Measures how much of a model's squared error is explained by grids over one, two or three features, after Lou, Caruana, Gehrke and
/// Hooker 2013, "Accurate intelligible models with pairwise interactions". A row is predicted by the shrunken mean error of the other rows
/// in its cell, so a grid that fits only noise gains nothing.
/// </summary>
/// <param name="errors">The errors [rows, outputs], from which the scan subtracts what it explains.</param>
/// <param name="outputs">The number of errors in a row.</param>
internal sealed class InteractionScan(float[] errors, int outputs)
{
    private const int MaxVisitedRows = 10_000_000, OutputsPerVisit = 8, MaxApplied = 12, Shrinkage = 5;

    private readonly int rows = errors.Length / outputs;
    private readonly int[] cells = new int[errors.Length / outputs];
    private readonly int[] counts = new int[BinnedFeature.Count * BinnedFeature.Count * BinnedFeature.Count];
    private float[] sums = [];

    /// <summary>
    /// Returns the decrease of the sum of squared errors, beyond what the best of so many grids would gain by chance: from grids of the
    /// other features, and then from those with the text's prediction.
    /// </summary>
    /// <param name="prediction">The text's prediction. Alone it would only recalibrate the model, which does not count.</param>
    /// <param name="others">The other features.</param>
    public (double Curves, double Products) Measure(BinnedFeature prediction, BinnedFeature[] others)
    {
        Subtract(new([prediction], BinnedFeature.Count), min: 0);
        int affordable = MaxVisitedRows / rows / (1 + (outputs / OutputsPerVisit));
        Grid[] grids = [.. ListGrids([prediction, .. others]).Take(affordable)];
        double chance = 2 * Math.Log(1 + grids.Length) * errors.Sum(static error => error * error) / rows;
        double curves = SubtractBest(grids.Where(grid => grid.Features[0] != prediction), chance);
        double products = SubtractBest(grids.Where(grid => grid.Features[0] == prediction), chance);
        return (curves, products);
    }

    // The simplest first, since a wide table has more than can be tried.
    private static IEnumerable<Grid> ListGrids(BinnedFeature[] features)
    {
        (int Features, int Bins)[] shapes = [(1, 16), (2, 4), (2, 8), (3, 2), (3, 4)];
        return shapes.SelectMany(shape => Choose(shape.Features, features.Length).Select(chosen => new Grid(chosen, shape.Bins)));

        IEnumerable<BinnedFeature[]> Choose(int count, int end) => count == 0
            ? [[]]
            : from last in Enumerable.Range(0, end)
              from earlier in Choose(count - 1, last)
              select earlier.Append(features[last]).ToArray();
    }

    private double SubtractBest(IEnumerable<Grid> grids, double min)
    {
        Grid[] best = [.. grids.OrderByDescending(ComputeGain).Take(MaxApplied)];
        return best.Sum(grid => Subtract(grid, min));
    }

    /// <summary>Subtracts a grid's predictions from the errors if that gains more than the least. Returns the excess.</summary>
    private double Subtract(Grid grid, double min)
    {
        double excess = ComputeGain(grid) - min;
        if (excess <= 0) return 0;
        for (int at = 0; at < errors.Length; at++) errors[at] -= Predict(cells[at / outputs], at % outputs, errors[at]);
        return excess;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private double ComputeGain(Grid grid)
    {
        SumCells(grid);
        double gain = 0;
        for (int row = 0; row < rows; row++)
        {
            for (int output = 0; output < outputs; output++)
            {
                float error = errors[(row * outputs) + output];
                float predicted = Predict(cells[row], output, error);
                gain += predicted * ((2 * error) - predicted);
            }
        }

        return gain;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private float Predict(int cell, int output, float ownError) =>
        (sums[(cell * outputs) + output] - ownError) / (counts[cell] - 1 + Shrinkage);

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void SumCells(Grid grid)
    {
        Array.Clear(cells);
        int size = 1;
        foreach ((byte[] bins, bool isOrdered) in grid.Features)
        {
            int merged = isOrdered ? grid.Bins : BinnedFeature.Count;
            for (int row = 0; row < rows; row++) cells[row] += size * (bins[row] * merged / BinnedFeature.Count);
            size *= merged;
        }

        if (sums.Length < size * outputs) sums = new float[size * outputs];
        Array.Clear(sums, 0, size * outputs);
        Array.Clear(counts, 0, size);
        for (int row = 0; row < rows; row++)
        {
            counts[cells[row]]++;
            LinearProbe.AddScaled(sums.AsSpan(cells[row] * outputs, outputs), errors.AsSpan(row * outputs, outputs), 1);
        }
    }

    /// <param name="Features">The axes.</param>
    /// <param name="Bins">The number of bins along an ordered axis.</param>
    private sealed record Grid(BinnedFeature[] Features, int Bins);
}
