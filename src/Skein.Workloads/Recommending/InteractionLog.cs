using Skein.Data.Preprocessing.Decisions;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Checked interactions, divided among the ranks by user, and the rule that splits them. All but the <see cref="Shard"/> is the same on all
/// ranks. A pair's side of a random split depends only on its identifiers and the seed, so it stays held out next month.
/// </summary>
internal sealed class InteractionLog
{
    private static readonly string[] MissingWords = ["NA", "NULL", "NaN", "nan", "null"];

    private readonly Notice[] findings;
    private readonly string? missingWord;
    private readonly (string, string)? respelledUser;
    private readonly double cutoff = double.PositiveInfinity;

    /// <summary>Reads the tables. Collective.</summary>
    /// <param name="data">The interactions.</param>
    /// <param name="test">Separate interactions to find, or null.</param>
    /// <param name="holdOut">The part of <paramref name="data"/> to hold out, or null.</param>
    /// <param name="knownItems">Items that belong to the catalog even if the data lacks them.</param>
    /// <param name="learnedUntil">The latest time that a model has learned. If any pairs are later, no others are held out.</param>
    /// <param name="decisions">Those of the run, which stores the split; or null.</param>
    /// <exception cref="InvalidDataException">A row is bad, or there are too few to split.</exception>
    public InteractionLog(
        InteractionTable data, InteractionTable? test, HoldOut? holdOut, IEnumerable<string> knownItems, double? learnedUntil = null,
        RunDecisions? decisions = null)
    {
        (Data, Test, HeldOut) = (data, test, holdOut);
        ReadingGroup group = data.Table.Group;
        var exchange = new InteractionExchange(group, namesUsers: holdOut is null && test is null);
        (InteractionCensus own, string[] items) = exchange.Read(data, isTest: false);
        data.Table.Release();
        (InteractionCensus separate, string[] testItems) = test is null ? (new(), []) : exchange.Read(test, isTest: true);
        Catalog = [.. items.Union(knownItems).Order(StringComparer.Ordinal)];
        Items = [.. Catalog, .. testItems.Except(Catalog).Order(StringComparer.Ordinal)];
        (Rows, TestRows, Skipped, Checksum) = (own.Rows, separate.Rows, own.Skipped + separate.Skipped, own.Checksum);
        findings = [.. data.Table.GatherFindings(), .. test?.Table.GatherFindings() ?? []];
        missingWord = Array.Find(MissingWords, exchange.Has);
        respelledUser = exchange.FindRespelledUser();
        Latest = data.Columns.Time is null ? null : own.Latest;
        if (holdOut is not null) (HeldOut, _, cutoff) = FindCutoff(own, holdOut, decisions);
        HoldsOutOnlyNewer = holdOut is not null && Latest is not null && own.Sample.Any(pair => pair.Time > learnedUntil);
        if (HoldsOutOnlyNewer && cutoff <= learnedUntil) (cutoff, IsShareReduced) = (Math.BitIncrement(learnedUntil.Value), true);
        float[] weights =
        [
            .. from pair in own.Sample where pair.Weight > 0 && KeyOf(pair.Hash, pair.Time) < cutoff orderby pair.Weight select pair.Weight,
        ];
        TypicalWeight = weights.Length > 0 ? weights[weights.Length / 2] : 1;
        WeightWarnings = RatingCheck.Warn(data.Columns.Weight, weights);
        Shard = group.Together(() => exchange.Finish(this));
        long users = group.Total(Shard.Users.Length);
        Summary = new(data.Table.Name, test?.Table.Name, Catalog, Items, Rows, users, TypicalWeight, LearnsHeldOut);
    }

    public InteractionTable Data { get; }

    public InteractionTable? Test { get; }

    /// <summary>The part of <see cref="Data"/> that is held out, or null. A resumed run keeps its own.</summary>
    public HoldOut? HeldOut { get; }

    /// <summary>This rank's users of both tables.</summary>
    public InteractionShard Shard { get; }

    public LogSummary Summary { get; }

    /// <summary>
    /// Whether a model learns the held-out pairs after it is scored. The latest interactions say most about the next ones, and are the only
    /// ones of new items, whereas a random tenth is hardly missed.
    /// </summary>
    public bool LearnsHeldOut => Test is null && Data.Columns.Time is not null;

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

    /// <summary>The result of the <see cref="RatingCheck"/>.</summary>
    public Notice[] WeightWarnings { get; }

    /// <summary>Returns whether a row of <see cref="Data"/> is held out. Its pair is held out only if all its rows are.</summary>
    public bool IsHeldOut(ulong pair, double time) => HeldOut is not null && KeyOf(pair, time) >= cutoff;

    /// <summary>Returns the notes that tell the user what reading has decided or left out.</summary>
    /// <param name="isTrained">Whether a model learns the <see cref="Catalog"/>, instead of finding each item in its own.</param>
    public IEnumerable<Notice> Notices(bool isTrained)
    {
        foreach (Notice notice in findings) yield return notice;
        if (IsShareReduced)
        {
            yield return new(
                NoticeCode.HeldOutRows, "fewer interactions are held out: only those that are later than the model's training data");
        }

        if (Data.UnusedColumns.Union(Test?.UnusedColumns ?? []).Where(name => name != Data.Columns.Time).ToArray() is [_, ..] unused)
        {
            yield return new(NoticeCode.UnusedColumn, $"not used: {NameLookup.List(unused)}");
        }

        if (Skipped > 0) yield return new(NoticeCode.BadRows, $"skipped {Plural.Count(Skipped, "bad row")}");
        if (missingWord is { } word)
        {
            yield return new(
                NoticeCode.AmbiguousValues,
                $"'{word}' is read as an identifier; if it stands for a missing value, pass --missing {ShellWord.Quote(word)}");
        }

        if (respelledUser is { } users) yield return NumberSpellings.Warn(Data.Columns.User, users);
        if (isTrained && NumberSpellings.Find(Catalog) is { } items) yield return NumberSpellings.Warn(Data.Columns.Item, items);
    }

    private StoredCutoff FindCutoff(InteractionCensus census, HoldOut planned, RunDecisions? decisions)
    {
        const string Name = "interactions";
        string digest = $"{Rows}:{Checksum:x16}";
        string key = Latest is null ? "pair-hash" : "time";
        if (decisions?.Find<StoredCutoff>(Name, digest) is { } stored && stored.Key == key) return stored;

        double[] keys = [.. census.Sample.Select(pair => KeyOf(pair.Hash, pair.Time)).Order()];
        double found = (Latest is null ? planned.Hashed(keys) : planned.Latest(keys)) ?? throw new InvalidDataException(keys.Length < 2
            ? $"{Data.Table.Name} has {Plural.Count(keys.Length, "pair")} of a user and an item, too few to hold out any: add interactions"
            : $"--time-column '{Data.Columns.Time}' has one value in {Data.Table.Name}, so no interaction is later: remove the option");
        var decided = new StoredCutoff(planned, key, found) { Digest = digest };
        decisions?.Set(Name, decided);
        return decided;
    }

    // The rows with the largest keys are held out.
    private double KeyOf(ulong pair, double time) => Data.Columns.Time is not null ? time : HoldOut.Draw(pair, HeldOut?.Seed ?? 0);

    /// <param name="HoldOut">The share, and the seed of the keys.</param>
    /// <param name="Key">Names the function of <see cref="KeyOf"/>. Another function needs another name.</param>
    /// <param name="Cutoff">The least key that is held out.</param>
    private sealed record StoredCutoff(HoldOut HoldOut, string Key, double Cutoff) : Decision;
}
