using System.Buffers.Binary;
using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Federated.Devices;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>What a site remembers of its rows, so that none is scored after it was fitted. It never leaves the state folder.</summary>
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

    /// <exception cref="InvalidDataException">The file is damaged, or a newer version of Skein wrote it.</exception>
    public static SiteHistory Read(string state)
    {
        string path = Path.Combine(state, FileName);
        if (!File.Exists(path)) return new(-1, [], [], []);
        byte[] content = File.ReadAllBytes(path);
        Stored.Check(path, content);
        SiteHistory? history = ForeignJson.ParseOrNull<SiteHistory>(content, JsonSerializerOptions.Web);
        if (history is { Sides: not null, Fitted: not null, FittedEarlier: not null }) return history;
        throw new InvalidDataException($"{path} is damaged: restore it, or delete it if the site's rows have not changed");
    }

    /// <summary>Returns whether the site has joined this training with other rows on a side of its split.</summary>
    public bool Contradicts(int run, SiteSplit split)
    {
        if (run != Run) return false;
        long[] sides = HashSides(split);
        bool holdsRowsOut = sides is not [_, 0, 0];
        return holdsRowsOut && !sides.SequenceEqual(Sides);
    }

    /// <summary>Returns the split without the held-out rows that an initial model from an earlier training may have fitted.</summary>
    public SiteSplit KeepFittedRowsInTraining(int run, SiteSplit split)
    {
        HashSet<long> fitted = [.. ListFittedBefore(run)];
        if (fitted.Count == 0 && split.Test is not null)
        {
            NoticeLog.Raise(NoticeCode.AlreadyTrained,
                "this site has no record of the rows that the initial model has fitted. If any are among today's, the federation's score "
                + "is too good: tell the coordinator, and pass newer rows as --test-data in a new run");
        }

        // The earlier training may have had no groups, and a group must move as a whole.
        PartySamples own = split.Train.Samples;
        long[] groups = [.. own.All.Where(row => IsFitted(own, row)).Select(row => HashGroup(own, row)).OfType<long>()];
        fitted.UnionWith(groups);

        SiteSplit kept = split.MoveToTraining(row => IsFitted(own, row));
        int moved = kept.Train.Rows.Length - split.Train.Rows.Length;
        if (moved > 0)
        {
            NoticeLog.Raise(NoticeCode.HeldOutRows,
                $"holding out {Plural.Count(moved, "row")} fewer, because an earlier training has fitted them or their groups");
        }

        if (kept.Test is { } test && test.Rows.Any(row => IsFitted(test.Samples, row)))
        {
            NoticeLog.Raise(NoticeCode.AlreadyTrained,
                "an earlier training has fitted rows of the test data, so the score is too good: pass newer --test-data");
        }

        return kept;

        bool IsFitted(PartySamples samples, int row) => ListKeys(samples, row).Any(fitted.Contains);
    }

    /// <summary>Records the split of a training, before any of its rows is fitted.</summary>
    public void Save(string state, int run, SiteSplit split, Selection fitted)
    {
        // Creates and locks the folder.
        using var device = new DeviceState(state);
        IEnumerable<long> keys = fitted.Rows.SelectMany(row => ListKeys(fitted.Samples, row)).Union(run == Run ? Fitted : []);
        var next = new SiteHistory(run, HashSides(split), [.. keys], ListFittedBefore(run));
        byte[] content = JsonSerializer.SerializeToUtf8Bytes(next, JsonSerializerOptions.Web);
        DeviceFiles.Write(Path.Combine(state, FileName), file => file.Write(content), ownerOnly: true);
    }

    private static long[] HashSides(SiteSplit split) => Array.ConvertAll(
        [split.Train, split.Validation, split.Test],
        static side => side?.Rows.Aggregate(0L, (sum, row) => unchecked(sum + HashRow(side.Samples, row))) ?? 0);

    // Keys omit the label, or exactly those duplicates that contradict a fitted row would be left to score.
    private static IEnumerable<long> ListKeys(PartySamples samples, int row)
    {
        if (samples.Rows is not { } table)
        {
            yield return samples.Hashes![row];
            yield break;
        }

        yield return Hash([.. table.Inputs.Select(column => column.Format(row))]);
        if (table.Withheld is not []) yield return Hash([.. table.OriginalInputs.Select(column => column.Format(row))]);
        if (HashGroup(samples, row) is { } group) yield return group;
    }

    private static long? HashGroup(PartySamples samples, int row) =>
        samples.Rows?.Groups?[row] is [_, ..] group ? Hash(["group", group]) : null;

    private static long HashRow(PartySamples samples, int row)
    {
        if (samples.Rows is not { } table) return samples.Hashes![row];
        return Hash([.. table.Inputs.Select(column => column.Format(row)), $"{BitConverter.DoubleToInt64Bits(table.Targets[row]):x}"]);
    }

    private static long Hash(string?[] cells) =>
        BinaryPrimitives.ReadInt64LittleEndian(SHA256.HashData(Encoding.UTF8.GetBytes(string.Join('\0', cells))));

    private long[] ListFittedBefore(int run) => run == Run ? FittedEarlier : [.. FittedEarlier.Union(Fitted)];
}
