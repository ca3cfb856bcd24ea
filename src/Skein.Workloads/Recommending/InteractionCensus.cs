using System.Runtime.InteropServices;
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
internal sealed record InteractionCensus(string[] Users, int[] Sizes, string[] Items, SampledPair[] Sample, long Skipped, ulong Checksum)
{
    private const int SampledPairs = 1 << 14;

    /// <summary>Reads and checks a table, with each process of a group converting a share of its rows.</summary>
    /// <exception cref="InvalidDataException">A row is bad.</exception>
    public static InteractionCensus Of(InteractionTable table, ReadingGroup group)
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
            shares.Sum(static share => share.Skipped), shares.Aggregate(0UL, static (sum, share) => sum + share.Checksum));
    }

    /// <summary>Returns a hash of an identifier that is the same in every process (FNV-1a, then mixed).</summary>
    public static ulong HashOf(string identifier)
    {
        ulong hash = 0xCBF2_9CE4_8422_2325;
        foreach (char letter in identifier) hash = (hash ^ letter) * 0x0000_0100_0000_01B3;
        return ValidationSplit.Mix(hash);
    }

    /// <summary>Returns a hash of a row's user and item.</summary>
    public static ulong HashOf(Interaction row) => ValidationSplit.Mix((3 * HashOf(row.User)) + HashOf(row.Item));

    private static InteractionCensus OfShare(InteractionTable table, int rank, int ranks)
    {
        Dictionary<string, int> users = [];
        HashSet<string> items = [];
        List<SampledPair> sample = [];
        (ulong largest, ulong checksum) = (ulong.MaxValue, 0);
        long skipped = table.Read(rank, ranks, row =>
        {
            CollectionsMarshal.GetValueRefOrAddDefault(users, row.User, out _)++;
            items.Add(row.Item);
            var pair = new SampledPair(HashOf(row), double.IsNaN(row.Time) ? 0 : row.Time, row.Weight);
            checksum += ValidationSplit.Mix(
                pair.Hash + BitConverter.SingleToUInt32Bits(pair.Weight) + BitConverter.DoubleToUInt64Bits(pair.Time));
            if (pair.Hash > largest) return;
            sample.Add(pair);
            if (sample.Count < 4 * SampledPairs) return;
            sample = [.. Smallest(sample)];
            if (sample.Count == SampledPairs) largest = sample[^1].Hash;
        });
        return new([.. users.Keys], [.. users.Values], [.. items], Smallest(sample), skipped, checksum);
    }

    private static SampledPair[] Smallest(IEnumerable<SampledPair> pairs) =>
    [
        .. pairs.OrderBy(static pair => pair.Hash).ThenBy(static pair => pair.Time).ThenBy(static pair => pair.Weight)
            .DistinctBy(static pair => pair.Hash).Take(SampledPairs),
    ];
}
