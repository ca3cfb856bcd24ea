using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Text.Json;
using Skein.Data;
using Skein.Data.Preprocessing;

namespace Skein.Workloads.Recommending;

/// <summary>The hash of a user and an item, with the time (0 if unknown) and the weight of their earliest row.</summary>
internal readonly record struct SampledPair(ulong Hash, double Time, float Weight);

/// <summary>
/// The result of a first pass over interactions. It depends neither on the order of the rows nor on how the ranks divided them, except for
/// the order of the users and items.
/// </summary>
/// <param name="Users">The users, in the order in which they first appear on one rank.</param>
/// <param name="Sizes">The number of rows of each user.</param>
/// <param name="Items">The items.</param>
/// <param name="Sample">The pairs with the smallest hashes: all, or a random sample.</param>
/// <param name="Skipped">The number of bad rows.</param>
/// <param name="Checksum">The sum of the rows' hashes.</param>
/// <param name="Latest">The largest time of a row.</param>
internal sealed record InteractionCensus(
    string[] Users, int[] Sizes, string[] Items, SampledPair[] Sample, long Skipped, ulong Checksum, double Latest)
{
    private const int SampledPairs = 1 << 14, FewestCachedRows = 1 << 19;

    /// <summary>Reads and checks a table, with each process of a group converting a share of its rows.</summary>
    /// <param name="table">The interactions.</param>
    /// <param name="group">The processes.</param>
    /// <param name="identity">Identifies the files and their options, so that workers reuse their launcher's result; or null.</param>
    /// <exception cref="InvalidDataException">A row is bad.</exception>
    public static InteractionCensus Of(InteractionTable table, ReadingGroup group, string? identity = null)
    {
        if (identity is null) return Count(table, group);
        string key = $"{typeof(InteractionCensus).Module.ModuleVersionId} {typeof(Table).Module.ModuleVersionId} {identity}";
        InteractionCensus? census = null;
        try
        {
            using FileStream? entry = DataCache.Default.Find(key);
            if (entry is not null) census = JsonSerializer.Deserialize<InteractionCensus>(entry);
        }
        catch (JsonException)
        {
            // A damaged entry is replaced.
        }

        if (!group.AllGather(census is null).Contains(true)) return census!;
        census = Count(table, group);
        if (group.Size > 1 || census.Sizes.Sum(static size => (long)size) < FewestCachedRows) return census;
        try
        {
            byte[] content = JsonSerializer.SerializeToUtf8Bytes(census);
            using IDisposable? reservation = DataCache.Default.Reserve(key);
            DataCache.Default.Add(key, content.Length, file => file.Write(content)).Dispose();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The workers then count for themselves.
        }

        return census;
    }

    private static InteractionCensus Count(InteractionTable table, ReadingGroup group)
    {
        int rank = group.ShareOf([.. Enumerable.Range(0, group.Size)])[0];
        InteractionCensus[] shares = group.Run(() => OfShare(table, rank, group.Size));
        if (shares is [var whole]) return whole;
        KeyValuePair<string, int>[] users =
        [
            .. shares.SelectMany(static share => share.Users.Zip(share.Sizes))
                .AggregateBy(static user => user.First, 0, static (rows, user) => rows + user.Second),
        ];
        return new(
            [.. users.Select(static user => user.Key)], [.. users.Select(static user => user.Value)],
            [.. shares.SelectMany(static share => share.Items).Distinct()], Smallest(shares.SelectMany(static share => share.Sample)),
            shares.Sum(static share => share.Skipped), shares.Aggregate(0UL, static (sum, share) => sum + share.Checksum),
            shares.Max(static share => share.Latest));
    }

    private static InteractionCensus OfShare(InteractionTable table, int rank, int ranks)
    {
        (IdentifierIndex knownUsers, IdentifierIndex knownItems) = (new(), new());
        List<string> users = [], items = [];
        List<int> sizes = [];
        List<SampledPair> sample = [];
        (ulong largest, ulong checksum, double latest) = (ulong.MaxValue, 0, double.MinValue);
        long skipped = table.Read(rank, ranks, Add);
        return new([.. users], [.. sizes], [.. items], Smallest(sample), skipped, checksum, latest);

        // Short loops let the processor wait for several cache misses at once.
        [MethodImpl(MethodImplOptions.AggressiveOptimization)]
        void Add(ReadOnlySpan<Interaction> rows, Cells userCells, Cells itemCells)
        {
            foreach (ref readonly Interaction row in rows)
            {
                int user = knownUsers.Add(row.User);
                if (user == users.Count)
                {
                    users.Add(userCells.TextOf(row.Position).ToString());
                    sizes.Add(0);
                }

                CollectionsMarshal.AsSpan(sizes)[user]++;
            }

            foreach (ref readonly Interaction row in rows)
            {
                if (knownItems.Add(row.Item) == items.Count) items.Add(itemCells.TextOf(row.Position).ToString());
            }

            foreach (ref readonly Interaction row in rows)
            {
                ulong pair = row.Pair;
                checksum += ValidationSplit.Mix(
                    pair + BitConverter.SingleToUInt32Bits(row.Weight) + BitConverter.DoubleToUInt64Bits(row.Time));
                if (row.Time > latest) latest = row.Time;
                if (pair <= largest) sample.Add(new(pair, row.Time, row.Weight));
            }

            if (sample.Count < 4 * SampledPairs) return;
            sample = [.. Smallest(sample)];
            if (sample.Count == SampledPairs) largest = sample[^1].Hash;
        }
    }

    private static SampledPair[] Smallest(IEnumerable<SampledPair> pairs) =>
    [
        .. pairs.OrderBy(static pair => pair.Hash).ThenBy(static pair => pair.Time).ThenBy(static pair => pair.Weight)
            .DistinctBy(static pair => pair.Hash).Take(SampledPairs),
    ];
}
