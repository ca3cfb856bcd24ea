using Skein.Data;
using Skein.Data.Csv;
using Skein.Data.Preprocessing;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Checked interactions with numbered users and items, and the rule that splits them. It holds no rows: <see cref="InteractionShard"/>
/// reads them again. A pair's side of a random split depends only on its identifiers and the seed, so it stays held out next month.
/// </summary>
internal sealed class InteractionLog
{
    private readonly HoldOut? holdOut;
    private readonly double cutoff = double.PositiveInfinity;

    /// <param name="data">The interactions.</param>
    /// <param name="test">Separate interactions to find, or null.</param>
    /// <param name="holdOut">The part of <paramref name="data"/> to hold out, or null.</param>
    /// <param name="group">The processes that divide the reading.</param>
    /// <param name="knownItems">Items that belong to the catalog even if the data lacks them.</param>
    /// <param name="identity">The key under which the first pass over <paramref name="data"/> is cached, or null.</param>
    /// <param name="learnedUntil">The latest time that a model has learned. If any pairs are later, no others are held out.</param>
    /// <exception cref="InvalidDataException">A row is bad, or there are too few to split.</exception>
    public InteractionLog(
        InteractionTable data, InteractionTable? test, HoldOut? holdOut, ReadingGroup group, IEnumerable<string> knownItems,
        string? identity = null, double? learnedUntil = null)
    {
        (Data, Test, this.holdOut) = (data, test, holdOut);
        InteractionCensus own = InteractionCensus.Of(data, group, identity);
        InteractionCensus[] all = test is null ? [own] : [own, InteractionCensus.Of(test, group)];
        IEnumerable<KeyValuePair<string, int>> sizes = all.SelectMany(static census => census.Users.Zip(census.Sizes))
            .AggregateBy(static user => user.First, 0, static (rows, user) => rows + user.Second);
        // Predictions keep the order of the file. The sums of training must not depend on it.
        KeyValuePair<string, int>[] users = [.. IsSplit ? sizes.OrderBy(static user => user.Key, StringComparer.Ordinal) : sizes];
        (Users, Sizes) = ([.. users.Select(static user => user.Key)], [.. users.Select(static user => user.Value)]);
        Catalog = [.. own.Items.Union(knownItems).Order(StringComparer.Ordinal)];
        Items = [.. Catalog, .. all[^1].Items.Except(Catalog).Order(StringComparer.Ordinal)];
        (Rows, TestRows) = (own.Sizes.Sum(static size => (long)size), test is null ? 0 : all[1].Sizes.Sum(static size => (long)size));
        (Skipped, Checksum) = (all.Sum(static census => census.Skipped), own.Checksum);
        Latest = data.Columns.Time is null ? null : own.Latest;
        if (holdOut is not null)
        {
            double[] keys = [.. own.Sample.Select(pair => KeyOf(pair.Hash, pair.Time)).Order()];
            cutoff = (Latest is null ? holdOut.Hashed(keys) : holdOut.Latest(keys)) ?? throw new InvalidDataException(keys.Length < 2
                ? $"{Data.Table.Name} has {keys.Length} pair(s) of a user and an item, too few to hold out any: add interactions"
                : $"--time-column '{Data.Columns.Time}' has one value in {Data.Table.Name}, so no interaction is later: remove the option");
        }

        HoldsOutOnlyNewer = holdOut is not null && Latest is not null && own.Sample.Any(pair => pair.Time > learnedUntil);
        if (HoldsOutOnlyNewer && cutoff <= learnedUntil) (cutoff, IsShareReduced) = (Math.BitIncrement(learnedUntil.Value), true);
        float[] weights =
        [
            .. from pair in own.Sample where pair.Weight > 0 && KeyOf(pair.Hash, pair.Time) < cutoff orderby pair.Weight select pair.Weight,
        ];
        TypicalWeight = weights.Length > 0 ? weights[weights.Length / 2] : 1;
    }

    public InteractionTable Data { get; }

    public InteractionTable? Test { get; }

    /// <summary>Whether any interactions are held out, or separate.</summary>
    public bool IsSplit => holdOut is not null || Test is not null;

    /// <summary>The users of both tables.</summary>
    public string[] Users { get; }

    /// <summary>The number of rows of each user in both tables.</summary>
    public int[] Sizes { get; }

    /// <summary>The items that can be recommended, in ordinal order.</summary>
    public string[] Catalog { get; }

    /// <summary>The <see cref="Catalog"/>, followed by the items that only the test data has.</summary>
    public string[] Items { get; }

    public long Rows { get; }

    public long TestRows { get; }

    /// <summary>The number of bad rows that were skipped.</summary>
    public long Skipped { get; }

    /// <summary>A hash of the rows of <see cref="Data"/> that does not depend on their order.</summary>
    public ulong Checksum { get; }

    /// <summary>The time of the latest row of <see cref="Data"/>; null without a time column.</summary>
    public double? Latest { get; }

    /// <summary>Whether every held-out pair is later than the interactions that the model has learned.</summary>
    public bool HoldsOutOnlyNewer { get; }

    /// <summary>Whether fewer pairs than the requested share are held out, because the model has learned the others.</summary>
    public bool IsShareReduced { get; }

    /// <summary>The median of the positive weights that are trained on.</summary>
    public float TypicalWeight { get; }

    /// <summary>Returns whether a row of <see cref="Data"/> is held out. Its pair is held out only if all its rows are.</summary>
    public bool IsHeldOut(in Interaction row) => holdOut is not null && KeyOf(row.Pair, row.Time) >= cutoff;

    /// <summary>Returns the notes that tell the user what reading has decided or left out.</summary>
    public IEnumerable<Notice> Notices()
    {
        foreach (Notice notice in Data.Table.Findings.Concat(Test?.Table.Findings ?? [])) yield return notice;
        if (IsShareReduced)
        {
            yield return new(
                NoticeCode.HeldOutRows, "fewer interactions are held out: only those that are later than the model's training data");
        }

        if (Data.UnusedColumns.Union(Test?.UnusedColumns ?? []).Where(name => name != Data.Columns.Time).ToArray() is [_, ..] unused)
        {
            yield return new(NoticeCode.UnusedColumn, $"not used: {NameLookup.List(unused)}");
        }

        if (Skipped > 0) yield return new(NoticeCode.BadRows, $"skipped {Skipped:N0} bad row(s)");
        if (Users.Concat(Items).FirstOrDefault(static name => name is "NA" or "NULL" or "null" or "NaN" or "nan") is { } word)
        {
            yield return new(
                NoticeCode.AmbiguousValues, $"'{word}' is read as an identifier; if it stands for a missing value, pass --missing {word}");
        }
    }

    // The rows with the largest keys are held out.
    private double KeyOf(ulong pair, double time) => Data.Columns.Time is not null ? time : HoldOut.Draw(pair, holdOut?.Seed ?? 0);
}
