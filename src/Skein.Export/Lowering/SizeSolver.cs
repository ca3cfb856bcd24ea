namespace Skein.Export.Lowering;

/// <summary>
/// Recovers the formula of a number that C# computed from shapes. A trace holds only its value, so this looks for an expression over the
/// sizes of earlier tensors that gives the observed value in every trace.
/// </summary>
internal sealed class SizeSolver
{
    private const int LargestDivisor = 64, SizesInProducts = 8;

    private static readonly double[] Exponents = [1, -1, 0.5, -0.5];

    private readonly List<Term> sizes = [];

    /// <summary>Whether a formula so far has an integer division or a remainder.</summary>
    public bool RoundsSizes { get; private set; }

    /// <summary>Offers the size of an axis, as observed in each trace.</summary>
    public void Add(long[] observed, Value tensor, int axis)
    {
        if (sizes.Exists(known => known.Observed.SequenceEqual(observed))) return;
        var size = new Lazy<Value>(() => tensor.Size(axis));
        sizes.Add(new Term(observed, () => size.Value));
    }

    /// <summary>Returns an int64 scalar of the form <c>a * term + b</c>, or null.</summary>
    public Value? Solve(long[] observed)
    {
        if (sizes.Find(size => size.Observed.SequenceEqual(observed)) is { } same) return same.Build();
        int other = Array.FindIndex(observed, value => value != observed[0]);
        foreach (Term term in Terms())
        {
            long run = term.Observed[other] - term.Observed[0];
            if (run == 0) continue;
            long slope = (observed[other] - observed[0]) / run, offset = observed[0] - (slope * term.Observed[0]);
            if (!observed.SequenceEqual(term.Observed.Select(value => (slope * value) + offset))) continue;
            RoundsSizes |= term.IsRounded;
            return (term.Build() * slope) + offset;
        }

        return null;
    }

    /// <summary>Returns a double scalar of the form <c>a * term ^ p</c>, such as an attention scale or a mean's divisor, or null.</summary>
    public Value? Solve(double[] observed)
    {
        if (observed.All(double.IsInteger) && Solve([.. observed.Select(static value => (long)value)]) is { } whole)
        {
            return whole.Cast(DataType.Double);
        }

        foreach (Term term in sizes.Select(static size => size.Map(static a => a - 1, static a => a - 1)).Concat(Terms()))
        {
            foreach (double exponent in Exponents)
            {
                double factor = observed[0] / Math.Pow(term.Observed[0], exponent);
                if (!observed.Zip(term.Observed).All(p => Math.Abs((factor * Math.Pow(p.Second, exponent) / p.First) - 1) < 1e-6)) continue;
                Value size = term.Build().Cast(DataType.Double);
                return size.Op("Pow", size.Like(exponent)) * factor;
            }
        }

        return null;
    }

    // Simpler terms come first.
    private IEnumerable<Term> Terms()
    {
        List<Term> first = [.. sizes.Take(SizesInProducts)];
        IEnumerable<(Term A, Term B)> pairs = sizes.SelectMany((a, index) => sizes.Skip(index).Select(b => (a, b)));
        return sizes
            .Concat(pairs.Select(static pair => Term.Product(pair.A, pair.B)))
            .Concat(pairs.Select(static pair => Term.Combine(pair.A, pair.B, static (a, b) => a + b, static (a, b) => a + b)))
            .Concat(pairs.Select(static pair => Term.Combine(pair.A, pair.B, static (a, b) => a - b, static (a, b) => a - b)))
            .Concat(from a in first from b in first from c in first select Term.Product(Term.Product(a, b), c))
            .Concat(Rounded(sizes))
            .Concat(from a in sizes from k in Enumerable.Range(2, 99) select a.Map(x => x * k / 20, x => x * k / 20))     // scale factors
            .Concat(from a in first from b in Rounded(first) select Term.Product(a, b));
    }

    private static IEnumerable<Term> Rounded(List<Term> terms)
    {
        foreach (int k in Enumerable.Range(2, LargestDivisor - 1))
        {
            foreach (Term term in terms)
            {
                yield return term.Map(a => a / k, a => a / k);
                yield return term.Map(a => (a + k - 1) / k, a => (a + (k - 1)) / k);
                yield return term.Map(a => a % k, a => a.Op("Mod", a.Like(k)));
                yield return term.Map(a => (k - (a % k)) % k, a => (-a).Op("Mod", a.Like(k)));      // padding to a multiple
            }
        }
    }

    private sealed record Term(long[] Observed, Func<Value> Build, bool IsRounded = false)
    {
        public static Term Product(Term a, Term b) => Combine(a, b, static (x, y) => x * y, static (x, y) => x * y);

        public static Term Combine(Term a, Term b, Func<long, long, long> evaluate, Func<Value, Value, Value> build) =>
            new([.. a.Observed.Zip(b.Observed, evaluate)], () => build(a.Build(), b.Build()), a.IsRounded || b.IsRounded);

        public Term Map(Func<long, long> evaluate, Func<Value, Value> build) =>
            new([.. Observed.Select(evaluate)], () => build(Build()), IsRounded: true);
    }
}
