using Skein.Core.Numerics;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>
/// The draw: holds out a share of any data by one of four policies. A row's side follows from its own key or position and from counts
/// that add up over parts of the data: rows per class (<b>stratified</b>), per unit and class (<b>whole units</b>), per time or in all
/// (<b>latest</b>), or none (<b>hashed</b>). Released runs resume only on the same split, so each kind of data keeps its rounding, and
/// recommenders store this record's name and properties.
/// </summary>
/// <param name="Share">Above 0 and below 1.</param>
/// <param name="Seed">Selects the rows of the random policies.</param>
internal sealed record HoldOut(double Share, long Seed = 0)
{
    /// <summary>The share of interactions, of texts, and of rows that only decide early stopping.</summary>
    public const double DefaultShare = 0.1;

    /// <summary>Returns the splitter of rows or images. A null <paramref name="share"/> is 0.2, or 0.1 beside test data.</summary>
    /// <exception cref="ArgumentOutOfRangeException">The share is out of range.</exception>
    public static HoldOut Of(double? share, long seed = 0, bool hasTestData = false) =>
        new(ValidationSplit.Check(share ?? (hasTestData ? DefaultShare : PreparedTable.DefaultSplit)), seed);

    /// <summary>Splits samples by the policy that its keys call for: latest, whole units or stratified.</summary>
    /// <exception cref="InvalidDataException">There are too few groups or times.</exception>
    public RowRole[] Roles(RowKeys keys)
    {
        if (keys.Times is not null) return new TimeSplit(keys).Latest(Share, Seed);
        if (keys.Units is not null) return Array.ConvertAll(UnitSplit.Parts(keys, [1 - Share, Share], Seed), static part => (RowRole)part);
        Func<double, RowRole> roleOf = Stratified(keys.ClassRows(out long[] earlier)).StartRoles("the data", earlier);
        return Array.ConvertAll(keys.Labels, label => roleOf(label));
    }

    /// <summary>Plans random rows of each class, given the number of rows of each; one class stands for a regression.</summary>
    public ValidationSplit Stratified(long[] classRows) => new(classRows, Share, Seed);

    /// <summary>Holds out random rows of each class, and keeps their order.</summary>
    public (T[] Training, T[] HeldOut) Stratified<T>(IReadOnlyList<T> rows, Func<T, double> targetOf, int classes)
    {
        Func<double, RowRole> roleOf = Stratified(ValidationSplit.CountClasses(rows.Select(targetOf), classes)).StartRoles("the data");
        return Divide(rows, row => roleOf(targetOf(row)) == RowRole.Validation);
    }

    /// <summary>Holds out at most so many random positions of samples whose classes are unknown.</summary>
    public (long[] Training, long[] HeldOut) Shuffled(int count, int max)
    {
        long[] order = [.. Enumerable.Sequence(0L, count - 1, 1)];
        new SplitMix64(Seed, 0).Shuffle(order.AsSpan());
        int held = Math.Clamp((int)(count * Share), 1, max);
        return ([.. order[held..].Order()], [.. order[..held].Order()]);
    }

    /// <summary>Returns the first held-out time of sorted times; null if they are all equal.</summary>
    public double? Latest(double[] times) => times.Length == 0 ? null : Inside(times, times[FirstHeldOut(times.Length)]);

    /// <summary>
    /// Returns the first held-out time of the sorted times of series; NaN if there are none. It holds out at least
    /// <paramref name="steps"/> different times, up to a third of them, and keeps two for training.
    /// </summary>
    public double LatestSteps(SortedValues times, int steps)
    {
        if (times.Count == 0) return double.NaN;
        double[] ends = times.Ends(3 * steps);
        double cut = Math.Min(times[FirstHeldOut(times.Count)], ends[^Math.Clamp(ends.Length / 3, 1, steps)]);
        return Math.Max(ends[Math.Min(2, ends.Length - 1)], cut);
    }

    /// <summary>Returns the position of the first held-out token of a text. It holds out <paramref name="min"/>, if it can.</summary>
    public long LatestTokens(long length, int min = 0) => Math.Max(0, length - Math.Max(min, (long)(length * Share)));

    /// <summary>Returns a number from 0 to 1 that depends only on a row's hash and the seed.</summary>
    public static double Draw(ulong hash, long seed) =>
        (ValidationSplit.Mix(hash + ValidationSplit.Mix((ulong)seed)) >> 11) / (double)(1UL << 53);

    /// <summary>Returns the least held-out <see cref="Draw"/>, given a sorted sample of them; null if they are all equal.</summary>
    public double? Hashed(double[] draws) => Inside(draws, 1 - Share);

    /// <summary>
    /// Holds out one in so many rows by their cells. Adding a row changes no other row's side, as the privacy of samples requires.
    /// </summary>
    public static (int[] Training, int[] HeldOut) Hashed(Column[] columns, uint oneIn)
    {
        Dictionary<ulong, ulong> copies = [];
        return Divide(Enumerable.Range(0, columns[0].Length), row =>
        {
            // Rows of a few categories repeat by chance, and each combination must be trained on.
            ulong print = CellKeys.HashRow(columns, row);
            return ValidationSplit.Mix(print + (copies[print] = copies.GetValueOrDefault(print) + 1)) % oneIn == 0;
        });
    }

    /// <summary>Divides rows by their <see cref="Roles"/>, and keeps their order.</summary>
    public static (T[] Training, T[] HeldOut) Divide<T>(T[] rows, RowRole[] roles) =>
        ([.. rows.Where((_, at) => roles[at] == RowRole.Training)], [.. rows.Where((_, at) => roles[at] == RowRole.Validation)]);

    private static (T[] Training, T[] HeldOut) Divide<T>(IEnumerable<T> rows, Func<T, bool> isHeldOut)
    {
        ILookup<bool, T> sides = rows.ToLookup(isHeldOut);
        return ([.. sides[false]], [.. sides[true]]);
    }

    // Moves a cut so that neither side is empty.
    private static double? Inside(double[] keys, double cut) =>
        keys is [var first, .., var last] && first < last ? Math.Clamp(cut, Array.Find(keys, key => key > first), last) : null;

    private long FirstHeldOut(long count) => Math.Clamp((long)Math.Round(count * (1 - Share)), 0, count - 1);
}
