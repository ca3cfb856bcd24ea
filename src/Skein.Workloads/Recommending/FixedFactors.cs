namespace Skein.Workloads.Recommending;

/// <summary>The constants of implicit ALS.</summary>
/// <param name="Factors">The length of a user's or an item's vector.</param>
/// <param name="Confidence">What an interaction of the typical weight adds to the confidence of 1 that every pair has.</param>
/// <param name="Penalty">The coefficient of the vectors' squared norms in the loss.</param>
/// <param name="TypicalWeight">The median weight of the training data.</param>
internal sealed record AlsConstants(int Factors, double Confidence, double Penalty, double TypicalWeight)
{
    public const int MaxFactors = 256;

    /// <summary>Returns the added confidence. It grows with the logarithm, so weights may be counts, prices or seconds.</summary>
    public float ConfidenceOf(float weight) => (float)(Confidence * Math.Log2(1 + (weight / TypicalWeight)));

    /// <summary>Returns constants under which cells of weight 1 sum to the Gram matrix of their vectors.</summary>
    public AlsConstants Unweighted() => this with { Confidence = 1, TypicalWeight = 1 };
}

/// <summary>The vectors of all items, against which a user's <see cref="NormalEquations"/> are solved. Immutable.</summary>
internal sealed class FixedFactors
{
    private const int RowsPerSum = 960;

    private readonly float[] values, gram;
    private readonly AlsConstants constants;
    private readonly int width, stride;

    /// <param name="values">The vectors, one after another. They are not copied.</param>
    /// <param name="constants">Their length, among others.</param>
    public FixedFactors(float[] values, AlsConstants constants)
    {
        (this.values, this.constants, width) = (values, constants, constants.Factors);
        stride = NormalEquations.StrideOf(width);
        // Partial sums in float64 keep millions of rows accurate.
        var sums = new double[stride * stride];
        Cell[] cells = [.. Enumerable.Range(0, RowsPerSum).Select(static row => new Cell(1, row))];
        for (int first = 0; first < Count; first += RowsPerSum)
        {
            using var partial = new NormalEquations(constants.Unweighted());
            partial.Add(values.AsSpan(first * width), cells.AsSpan(0, Math.Min(RowsPerSum, Count - first)), width);
            for (int at = 0; at < sums.Length; at++) sums[at] += partial.Matrix[at];
        }

        for (int at = 0; at < width * stride; at += stride + 1) sums[at] += constants.Penalty;
        gram = Array.ConvertAll(sums, static sum => (float)sum);
    }

    public int Count => values.Length / width;

    public int Width => width;

    /// <summary>The vectors, one after another.</summary>
    public ReadOnlySpan<float> Values => values;

    public ReadOnlySpan<float> this[int row] => values.AsSpan(row * width, width);

    /// <summary>Returns an element of YᵀY + λI.</summary>
    public float GramAt(int row, int column) => gram[(Math.Min(row, column) * stride) + Math.Max(row, column)];

    /// <summary>Solves one row exactly, by a Cholesky factorization.</summary>
    /// <param name="cells">The row, with indices below <see cref="Count"/>. Cells of weight 0 have no effect.</param>
    /// <param name="solution">Receives its vector.</param>
    /// <returns>The row's loss with a vector of zeros.</returns>
    public double Solve(ReadOnlySpan<Cell> cells, Span<float> solution)
    {
        using var equations = new NormalEquations(constants, gram);
        double unfitted = equations.Add(values, cells, width);
        if (unfitted > 0) equations.Solve(solution);
        else solution.Clear();
        return unfitted;
    }
}
