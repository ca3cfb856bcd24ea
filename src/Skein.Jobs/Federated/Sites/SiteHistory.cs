using System.Text.Json;
using Skein.Data.Migrations;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Client;
using Skein.Jobs.Federated.Data;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Federated.Sites;

/// <summary>What a site remembers of its rows, so that none is scored after it was fitted. It never leaves the state folder.</summary>
/// <remarks>
/// <c>rows.json</c> has the rows' hashes, and <c>cells.bin</c> has a 16-bit hash of each input cell. The latter serves only to recognize a
/// row in which a few cells have changed, such as an age. That fails if the other columns are only a few categories.
/// </remarks>
/// <param name="Run">The coordinator's number of the latest training that the site has joined; -1 for none.</param>
/// <param name="Sides">For each side of that training's split, the sum of its rows' hashes.</param>
/// <param name="Fitted">The hashes of the rows and groups that it fits.</param>
/// <param name="FittedEarlier">Those of all earlier trainings.</param>
internal sealed record SiteHistory(int Run, long[] Sides, long[] Fitted, long[] FittedEarlier)
{
    private const string FileName = "rows.json";
    private static readonly StoredFormat Stored = new("skein-site-rows", 1);

    public string Format { get; } = Stored.Name;

    public int Version { get; } = Stored.Version;

    /// <summary>The hashes of the rows and groups that have chosen a classifier's or a regressor's round and threshold.</summary>
    public long[] Validated { get => field ?? []; init; }

    /// <summary>The checksums of the models that these trainings have produced.</summary>
    public string[] Models { get => field ?? []; init; }

    /// <summary>The version of the data rules by which the site has split its data for that training; null before version 6.</summary>
    public int? DataRules { get; init; }

    /// <summary>The split of that training; null if it is not recorded.</summary>
    public SiteRoles? Roles { get; init; }

    /// <summary>The group column that the site has recognized for that training; null for none.</summary>
    public string? FoundGroup { get; init; }

    /// <summary>Whether a found leak has changed the split of that training.</summary>
    public bool HasActedOnLeak { get; init; }

    // It has a file of its own.
    private CellRecord Cells { get; init; } = CellRecord.Empty;

    /// <exception cref="InvalidDataException">A file is damaged, or a newer version of Skein wrote it.</exception>
    public static SiteHistory Read(string state)
    {
        string path = Path.Combine(state, FileName);
        if (!File.Exists(path)) return new(-1, [], [], []);
        byte[] content = File.ReadAllBytes(path);
        Stored.Check(path, content);
        SiteHistory? history = ForeignJson.ParseOrNull<SiteHistory>(content, JsonSerializerOptions.Web);
        if (history is not { Sides: not null, Fitted: not null, FittedEarlier: not null })
        {
            throw new InvalidDataException($"{path} is damaged: restore it, or delete it if the site's rows have not changed");
        }

        return history with { Cells = CellRecord.Read(state) };
    }

    /// <summary>Records that a model has no other rows of this site than the recorded ones, if the site keeps a history.</summary>
    public static void AddModel(string state, string checksum)
    {
        SiteHistory history = Read(state);
        if (history.Run < 0 || history.Models.Contains(checksum)) return;
        SiteHistory next = history with { Models = [.. history.Models, checksum] };
        next.Write(state);
    }

    /// <summary>Returns the history in which the recorded rows whose cells have changed have the keys of today's data.</summary>
    public SiteHistory FollowUpdates(PartySamples today)
    {
        if (today.Rows is not { } table || Cells.Tables is []) return this;
        var current = PrintedRows.Of(table);
        RowUpdate[] updates = [.. Cells.Tables.SelectMany(earlier => UpdateSearch.Run(earlier, current))];
        if (updates is []) return this;

        HashSet<RowPrint> before = [.. updates.SelectMany(static update => update.Before)];
        PrintedRows after = current with { Rows = [.. updates.SelectMany(static update => update.After).Distinct()] };
        string[] columns = [.. updates.SelectMany(static update => update.Columns).Distinct()];
        if (columns is not [])
        {
            NoticeLog.Raise(NoticeCode.HeldOutRows,
                $"recognized {Plural.Count(after.Rows.Length, "row")} of earlier runs in {table.Table.Name}, with changed cells in "
                + NameLookup.List(columns));
        }

        return this with
        {
            Fitted = ReplaceKeys(Fitted, updates),
            FittedEarlier = ReplaceKeys(FittedEarlier, updates),
            Validated = ReplaceKeys(Validated, updates),
            Cells = Cells.Merge(after, row => !before.Contains(row)),
        };
    }

    /// <summary>Returns the rules of the site's split, which an upgrade must not change during a training.</summary>
    public DataRuleSet FindRules(int run)
    {
        if (run != Run) return DataRuleSet.Latest;
        return DataRules is { } version ? new(version) : DataRuleSet.OfUnmarkedSite;
    }

    /// <summary>Returns whether a found leak may change the split. A training that has begun keeps its kind of split.</summary>
    public bool MayActOnLeak(int run) => run != Run || HasActedOnLeak;

    /// <summary>Finds the rows that have had any part in a training.</summary>
    public RecordedRows FindUsedRows(PartySamples today) => new(ListUsed(), today);

    /// <summary>Returns whether the site has joined this training with other rows on a side of its split.</summary>
    public bool Contradicts(int run, SiteSplit split)
    {
        if (run != Run) return false;
        long[] sides = HashSides(split);
        bool holdsRowsOut = sides is not [_, 0, 0];
        return holdsRowsOut && !sides.SequenceEqual(Sides);
    }

    /// <summary>Returns whether the site has joined this training with other rows, whatever their order and their sides.</summary>
    public bool HasOtherRows(int run, SiteSplit split) => run == Run && Sides is not [] && Add(HashSides(split)) != Add(Sides);

    /// <summary>Returns the split without the held-out rows that an initial model from an earlier training may have fitted.</summary>
    /// <remarks>Protected samples only get a warning, because other rows have a part in whether one is recognized.</remarks>
    public SiteSplit KeepFittedRowsInTraining(int run, SiteSplit split, bool protectsSamples = false)
    {
        PartySamples own = split.Train.Samples;
        var fitted = new RecordedRows(ListFittedBefore(run), own);
        if (fitted.IsEmpty && split.Test is not null)
        {
            NoticeLog.Raise(NoticeCode.AlreadyTrained,
                "this site has no record of the rows that the initial model has fitted. If any are among today's, the federation's score "
                + "is too good: tell the coordinator, and pass newer rows as --test-data in a new run");
        }

        SiteSplit kept = protectsSamples ? split : split.MoveToTraining(row => fitted.Contains(own, row));
        if (fitted.MayHaveChanged && kept.Test?.Samples == own) NoticeLog.Raise(RecordedRows.ChangeWarning);
        int moved = kept.Train.Rows.Length - split.Train.Rows.Length;
        if (moved > 0)
        {
            NoticeLog.Raise(NoticeCode.HeldOutRows,
                $"holding out {Plural.Count(moved, "row")} fewer, because an earlier training has fitted them or their groups");
        }

        if (kept.Test is { } test && (protectsSamples || test.Samples != own) && HasFittedRows(run, test, own))
        {
            NoticeLog.Raise(NoticeCode.AlreadyTrained,
                "an earlier training has fitted rows or groups of the test data, so the score is too good: pass newer --test-data");
        }

        return kept;
    }

    /// <summary>Records the split of a training, before any of its rows is fitted.</summary>
    public void Save(string state, int run, SiteSplit split, Selection fitted, SiteRoles? roles = null)
    {
        IEnumerable<long> keys = RowHashes.ListKeys(fitted).Union(run == Run ? Fitted : []);
        if (fitted.Samples.HasGroups) keys = keys.Union([RowHashes.GroupMark]);

        // A detector holds out no other rows, so like skein train it is scored on those of its threshold.
        Selection? validation = fitted.Samples.Rows is { Schema.HasTarget: false } ? null : split.Validation;
        var next = new SiteHistory(run, HashSides(split), [.. keys], ListFittedBefore(run))
        {
            Validated = [.. Validated.Union(RowHashes.ListKeys(validation))],
            Models = Models,
            Roles = roles,
            FoundGroup = FoundGroup,
            HasActedOnLeak = split.Leak is not null,
            DataRules = FindRules(run).Version,
        };
        next.Write(state);
        if (fitted.Samples.Rows is not { } table) return;

        // A crash before this file is written ends the process before it fits a row, and its restart writes the file.
        HashSet<long> used = [.. next.ListUsed()];
        CellRecord cells = Cells.Merge(PrintedRows.Of(table).Filter(IsUsed), IsUsed);
        using var device = new DeviceState(state);
        cells.Write(state);

        bool IsUsed(RowPrint row) => row.IsAmong(used);
    }

    private static long[] ReplaceKeys(long[] keys, RowUpdate[] updates)
    {
        HashSet<long> replaced = [.. keys];
        RowUpdate[] own = Array.FindAll(updates, update => update.Before.Any(row => row.IsAmong(replaced)));
        replaced.ExceptWith(own.SelectMany(static update => update.Before).SelectMany(static row => row.ListKeys()));
        replaced.UnionWith(own.SelectMany(static update => update.After).SelectMany(static row => row.ListKeys()));
        return [.. replaced];
    }

    private static long[] HashSides(SiteSplit split) => Array.ConvertAll(
        [split.Train, split.Validation, split.Test],
        static side => side?.Rows.Aggregate(0L, (sum, row) => unchecked(sum + RowHashes.HashRow(side.Samples, row))) ?? 0);

    private static long Add(long[] hashes) => hashes.Aggregate(static (sum, hash) => unchecked(sum + hash));

    private void Write(string state)
    {
        // Creates and locks the folder.
        using var device = new DeviceState(state);
        byte[] content = JsonSerializer.SerializeToUtf8Bytes(this, JsonSerializerOptions.Web);
        DeviceFiles.Write(Path.Combine(state, FileName), file => file.Write(content), ownerOnly: true);
    }

    private bool HasFittedRows(int run, Selection test, PartySamples own)
    {
        var fitted = new RecordedRows(FollowUpdates(test.Samples).ListFittedBefore(run), own);
        return test.Rows.Any(row => fitted.Contains(test.Samples, row));
    }

    private long[] ListUsed() => [.. FittedEarlier, .. Fitted, .. Validated];

    private long[] ListFittedBefore(int run) => run == Run ? FittedEarlier : [.. FittedEarlier.Union(Fitted)];
}
