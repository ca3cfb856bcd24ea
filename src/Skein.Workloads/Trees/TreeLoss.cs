using System.Numerics;
using System.Runtime.CompilerServices;

namespace Skein.Workloads.Trees;

/// <summary>
/// LightGBM's objectives <c>regression</c>, <c>binary</c> and <c>multiclass</c>, made independent of how the rows are divided. The first
/// scores come from all ranks' labels. Gradients are rounded to a grid on which no float64 sum of them is rounded, so histograms have the
/// same bits in any order of addition, and equally good splits are decided alike. The grid is about 1e-9 for a million rows.
/// </summary>
internal sealed class TreeLoss
{
    private const int ChunkRows = 1 << 15, BlockRows = 256;

    private readonly int classes, threads;
    private readonly double grid, weightGrid;

    /// <summary>Derives the first scores and the grid. All ranks call it.</summary>
    /// <param name="labels">This rank's training labels: numbers, class indices, or 1 for the positive one of two classes.</param>
    /// <param name="classes">The number of classes; 0 for regression.</param>
    /// <param name="network">The ranks.</param>
    /// <param name="threads">The number of threads to use.</param>
    /// <param name="weights">The rows' weights; null if they are equal.</param>
    public TreeLoss(float[] labels, int classes, TreeNetwork network, int threads, float[]? weights = null)
    {
        (this.classes, this.threads) = (classes, threads);
        double rows = Sum(static (_, weight) => weight);
        weightGrid = GridFor(rows);
        if (weights is not null) rows = Math.Max(weightGrid, Sum((_, weight) => OnGrid(weight, weightGrid)));
        if (classes == 0)
        {
            double step = GridFor(Sum(static (label, weight) => weight * Math.Abs(label)));
            double mean = Sum((label, weight) => OnGrid(weight * label, step)) / rows;
            (FirstScores, grid) = ([mean], GridFor(Sum((label, weight) => weight * Math.Abs(label - mean))));
            return;
        }

        var counts = new double[classes];
        for (int row = 0; row < labels.Length; row++) counts[(int)labels[row]] += weights is null ? 1 : OnGrid(weights[row], weightGrid);
        network.Sum(counts);
        double[] shares = Array.ConvertAll(counts, count => Math.Clamp(count / rows, 1e-15, 1 - 1e-15));
        (FirstScores, grid) = (classes == 2 ? [Math.Log(shares[1] / (1 - shares[1]))] : Array.ConvertAll(shares, Math.Log), weightGrid);

        double Sum(Func<double, double, double> term)
        {
            Span<double> sum = [0];
            for (int row = 0; row < labels.Length; row++) sum[0] += term(labels[row], weights?[row] ?? 1);
            network.Sum(sum);
            return sum[0];
        }
    }

    /// <summary>The scores of the best constant model.</summary>
    public double[] FirstScores { get; }

    /// <summary>The power of two of which every gradient is a multiple.</summary>
    public double Grid => grid;

    /// <summary>Returns the sum of the rows' squared errors or cross-entropies, and writes its derivatives if they are asked for.</summary>
    /// <param name="labels">The labels, [n].</param>
    /// <param name="scores">The scores, [scores, n].</param>
    /// <param name="gradients">Receives the gradients, [scores, n]; or null.</param>
    /// <param name="hessians">Receives the hessians, [scores, n]; or null.</param>
    /// <param name="weights">The factors of the losses, [n]; or null.</param>
    public double Measure(float[] labels, double[] scores, float[]? gradients = null, float[]? hessians = null, float[]? weights = null)
    {
        var sums = new double[(labels.Length + ChunkRows - 1) / ChunkRows];
        if (threads > 1 && sums.Length > 1) Parallel.For(0, sums.Length, new() { MaxDegreeOfParallelism = threads }, MeasureChunk);
        else for (int chunk = 0; chunk < sums.Length; chunk++) MeasureChunk(chunk);
        return sums.Sum();

        void MeasureChunk(int chunk)
        {
            int first = chunk * ChunkRows;
            var rows = new Rows(labels, scores, gradients, hessians, weights, first, Math.Min(ChunkRows, labels.Length - first));
            sums[chunk] = classes switch { 0 => Squared(rows), 2 => Logistic(rows), _ => Softmax(rows) };
            if (weights is not null && gradients is not null) Weigh(rows);
        }
    }

    // A sum of magnitudes up to a few times the bound has at most 53 bits on this grid. The odd factor keeps round bounds, whose own sum
    // is not exact, away from a power of two.
    public static double GridFor(double bound) => Math.ScaleB(1, Math.ILogB(Math.Max(bound, 1e-30) * 1.2345) - 50);

    private static double OnGrid(double value, double step) => Math.Round(value / step) * step;

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Weigh(Rows rows)
    {
        for (int start = 0; start < rows.Scores.Length; start += rows.Labels.Length)
        {
            for (int row = rows.First; row < rows.First + rows.Count; row++)
            {
                rows.Gradients![start + row] = Round(rows.Gradients[start + row] * rows.Weights![row]);
                rows.Hessians![start + row] = (float)OnGrid(rows.Hessians[start + row] * rows.Weights[row], weightGrid);
            }
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private double Squared(Rows rows)
    {
        double sum = 0;
        for (int row = rows.First; row < rows.First + rows.Count; row++)
        {
            double error = rows.Scores[row] - rows.Labels[row];
            sum += error * error * (rows.Weights?[row] ?? 1);
            if (rows.Gradients is not null) (rows.Gradients[row], rows.Hessians![row]) = (Round(error), 1);
        }

        return sum;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private double Logistic(Rows rows)
    {
        var loss = new LogSum(rows.Weights);
        Span<double> margins = stackalloc double[BlockRows], odds = stackalloc double[BlockRows];
        Span<float> signs = stackalloc float[BlockRows], gradients = stackalloc float[BlockRows], hessians = stackalloc float[BlockRows];
        (float step, float steps) = ((float)grid, (float)(1 / grid));
        for (int first = rows.First, end = first + rows.Count; first < end; first += BlockRows)
        {
            int count = Math.Min(BlockRows, end - first);
            Odds(rows.Scores.AsSpan(first, count), odds);
            for (int at = 0; at < count; at++)
            {
                double margin = margins[at] = (signs[at] = (2 * rows.Labels[first + at]) - 1) * rows.Scores[first + at];
                loss.Add(first + at, (Math.Abs(margin) - margin) / 2, 1 + odds[at]);
            }

            if (rows.Gradients is null) continue;
            for (int at = 0; at < count; at += Vector<float>.Count)
            {
                Vector<double> low = Wrong(margins, odds, at), high = Wrong(margins, odds, at + Vector<double>.Count);
                Vector<float> gradient = Vector.Narrow(low, high) * -new Vector<float>(signs[at..]);
                var hessian = Vector.Narrow(low * (Vector<double>.One - low), high * (Vector<double>.One - high));
                // The grid is a power of two, so this has the bits of Round.
                (Vector.Round(gradient * steps) * step).CopyTo(gradients[at..]);
                (Vector.Round(hessian * steps) * step).CopyTo(hessians[at..]);
            }

            gradients[..count].CopyTo(rows.Gradients.AsSpan(first));
            hessians[..count].CopyTo(rows.Hessians.AsSpan(first));
        }

        return loss.Total;

        // A vectorized exponential would round otherwise, and change the trees of stored runs.
        [MethodImpl(MethodImplOptions.AggressiveOptimization | MethodImplOptions.NoInlining)]
        static void Odds(ReadOnlySpan<double> scores, Span<double> odds)
        {
            for (int at = 0; at < scores.Length; at++) odds[at] = Math.Exp(-Math.Abs(scores[at]));
        }

        // The probability of the wrong class.
        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        static Vector<double> Wrong(Span<double> margins, Span<double> odds, int at)
        {
            Vector<double> margin = new(margins[at..]), lesser = new(odds[at..]), one = Vector<double>.One;
            return Vector.ConditionalSelect(Vector.GreaterThan(margin, Vector<double>.Zero), lesser, one) / (one + lesser);
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private double Softmax(Rows rows)
    {
        var loss = new LogSum(rows.Weights);
        var weights = new double[classes];
        (int stride, double factor) = (rows.Labels.Length, classes / (classes - 1.0));
        for (int row = rows.First; row < rows.First + rows.Count; row++)
        {
            (int label, double largest, double sum) = ((int)rows.Labels[row], double.NegativeInfinity, 0);
            for (int k = 0; k < classes; k++) largest = Math.Max(largest, rows.Scores[(k * stride) + row]);
            for (int k = 0; k < classes; k++) sum += weights[k] = Math.Exp(rows.Scores[(k * stride) + row] - largest);
            loss.Add(row, largest - rows.Scores[(label * stride) + row], sum);
            for (int k = 0; rows.Gradients is not null && k < classes; k++)
            {
                double probability = weights[k] / sum;
                rows.Gradients[(k * stride) + row] = Round(k == label ? probability - 1 : probability);
                rows.Hessians![(k * stride) + row] = Round(factor * probability * (1 - probability));
            }
        }

        return loss.Total;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private float Round(double value) => (float)(Math.Round((float)value / grid) * grid);

    private readonly record struct Rows(
        float[] Labels, double[] Scores, float[]? Gradients, float[]? Hessians, float[]? Weights, int First, int Count);

    /// <summary>Adds terms of the form <c>a + log(b)</c>, with one logarithm for hundreds of unweighted ones.</summary>
    private struct LogSum(float[]? weights)
    {
        private double sum, product = 1;

        public readonly double Total => sum + Math.Log(product);

        [MethodImpl(MethodImplOptions.AggressiveInlining)]
        public void Add(int row, double plain, double inLogarithm)
        {
            if (weights is not null) sum += weights[row] * (plain + Math.Log(inLogarithm));
            else (sum, product) = (sum + plain, product * inLogarithm);
            if (product > 1e200) (sum, product) = (Total, 1);
        }
    }
}
