using System.Runtime.CompilerServices;

namespace Skein.Data.Preprocessing.Checks;

/// <summary>
/// Finds the columns from which a numeric target was computed: as a sum, difference or weighted sum, or as a product or ratio, which is a
/// sum of logarithms. Stepwise least squares (Goodnight 1979, "A tutorial on the SWEEP operator") proposes them.
/// </summary>
internal static class TargetFormula
{
    /// <summary>The most rows that are worth searching.</summary>
    public const int MaxRows = 1000;

    private const int FewestRows = 30, MaxColumns = 128, ManyValues = 100;

    // Shares of a variance: what rounding leaves of a formula's result, and what float64 leaves of a collinear column.
    private const double Unexplained = 1e-4, Collinear = 1e-11;

    // The squared t statistic from which a column is a term.
    private const double Significant = 25;

    /// <summary>Returns the indices of two or more columns, and whether they are factors; null if there is no formula.</summary>
    /// <param name="columns">The numbers of the same rows. A missing one is infinite.</param>
    /// <param name="target">The rows' targets.</param>
    public static (int[] Columns, bool IsProduct)? Find(double[][] columns, double[] target)
    {
        double[][] amounts = Array.ConvertAll(columns, static column => Array.ConvertAll(column, static x => double.IsFinite(x) ? x : 0));
        // An empty cell either added nothing to the sum, or was lost afterwards.
        if ((TermsOf(amounts, target) ?? OfCompleteRows(columns, target)) is { } terms) return (terms, false);
        return OfCompleteRows(Array.ConvertAll(columns, Logarithms), Logarithms(target)) is { } factors ? (factors, true) : null;

        static double[] Logarithms(double[] values) => Array.ConvertAll(values, static value => Math.Log(Math.Abs(value)));
    }

    // A column that would cost over a fifth of the rows becomes a constant.
    private static int[]? OfCompleteRows(double[][] columns, double[] target)
    {
        int[] rows = [.. Enumerable.Range(0, target.Length).Where(row => double.IsFinite(target[row]))];
        double[][] usable = Array.FindAll(columns, column => 5 * rows.Count(row => !double.IsFinite(column[row])) <= rows.Length);
        rows = Array.FindAll(rows, row => Array.TrueForAll(usable, column => double.IsFinite(column[row])));
        return TermsOf(Array.ConvertAll(columns, column => usable.Contains(column) ? Take(column) : new double[rows.Length]), Take(target));

        double[] Take(double[] values) => Array.ConvertAll(rows, row => values[row]);
    }

    private static int[]? TermsOf(double[][] columns, double[] target)
    {
        if (target.Length < FewestRows) return null;
        (int Column, double Weight)[] terms = Regress(columns, target, out double unexplained);
        if (unexplained > Unexplained)
        {
            terms = [.. terms.Select(static term => (term.Column, Weight: Math.Round(term.Weight))).Where(static t => t.Weight is 1 or -1)];
            if (terms.Length < 2 || !LeavesConstant(target, row => terms.Sum(term => term.Weight * columns[term.Column][row]))) return null;
        }

        return terms.Length < 2 ? null : [.. terms.Select(static term => term.Column).Order()];
    }

    // Real totals have exceptions, or a fee that no column holds. Among fractional amounts, even a fifth cannot agree by chance.
    private static bool LeavesConstant(double[] target, Func<int, double> sum)
    {
        KeyValuePair<double, int>[] counts = [.. target.CountBy(static value => value)];
        double commonest = counts.MaxBy(static count => count.Value).Key, unit = 1e-7 * target.Average(Math.Abs);
        double[] rests = [.. Enumerable.Range(0, target.Length).Where(row => target[row] != commonest).Select(r => target[r] - sum(r))];
        double share = counts.Length >= ManyValues && !target.All(double.IsInteger) ? 0.2 : 0.8;
        return rests.CountBy(rest => Math.Round(rest / unit)).Any(same => same.Value >= Math.Max(FewestRows, share * rests.Length));
    }

    private static (int Column, double Weight)[] Regress(double[][] columns, double[] target, out double unexplained)
    {
        (double[] Values, double Norm) goal = Normalize(target);
        (double[] Values, double Norm)[] all = Array.ConvertAll(columns, Normalize);
        int[] kept = [.. Enumerable.Range(0, all.Length).OrderBy(at => -Math.Abs(Dot(all[at].Values, goal.Values))).Take(MaxColumns)];
        double[][] vectors = [.. kept.Select(at => all[at].Values), goal.Values];
        double[][] matrix = Array.ConvertAll(vectors, one => Array.ConvertAll(vectors, other => Dot(one, other)));
        List<int> chosen = [];
        while (chosen.Count < target.Length / 4 && matrix[^1][^1] > Collinear
            && Enumerable.Range(0, kept.Length).Except(chosen).Where(at => matrix[at][at] > Collinear).ToArray() is [_, ..] open)
        {
            chosen.Add(open.MaxBy(Gain));
            Sweep(matrix, chosen[^1]);
        }

        while (chosen.Count > 0 && chosen.MinBy(Gain) is var weakest
            && Gain(weakest) < Math.Max(Unexplained * Unexplained, Significant * matrix[^1][^1] / (target.Length - chosen.Count)))
        {
            chosen.Remove(weakest);
            Sweep(matrix, weakest);
        }

        unexplained = matrix[^1][^1];
        return [.. chosen.Select(at => (kept[at], matrix[at][^1] * goal.Norm / all[kept[at]].Norm))];

        // The change of the unexplained variance if a column is added or removed.
        double Gain(int at) => matrix[at][^1] * matrix[at][^1] / matrix[at][at];
    }

    // Adds a column to the regression, or removes it again.
    private static void Sweep(double[][] matrix, int pivot)
    {
        double[] own = matrix[pivot];
        double divisor = own[pivot];
        own[pivot] = 1;
        foreach (ref double value in own.AsSpan()) value /= divisor;
        foreach (double[] row in matrix.Where(row => row != own))
        {
            double factor = row[pivot];
            row[pivot] = 0;
            for (int at = 0; at < row.Length; at++) row[at] -= factor * own[at];
        }
    }

    private static (double[] Values, double Norm) Normalize(double[] values)
    {
        // Measured from one of the values, equal ones become exactly 0.
        double[] centered = Array.ConvertAll(values, value => value - values[0]);
        double mean = centered.Average();
        foreach (ref double value in centered.AsSpan()) value -= mean;
        double norm = Math.Sqrt(Dot(centered, centered));
        return (Array.ConvertAll(centered, value => norm > 0 ? value / norm : 0), norm);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static double Dot(double[] one, double[] other)
    {
        double sum = 0;
        for (int at = 0; at < one.Length; at++) sum += one[at] * other[at];
        return sum;
    }
}
