using System.Security.Cryptography;
using System.Text;
using Skein.Core.Numerics;

namespace Skein.Data.Tables.Shares;

/// <summary>
/// Compares the copies of some files that ranks see, by folder, size and content. Ranks whose files have the same versions see one copy,
/// and divide its reading. A copy of up to 32 MiB is hashed whole. Of larger ones, evenly spaced pages are hashed: a tenth of the size in
/// all copies together, and at most 32 MiB in each.
/// </summary>
internal static class DataCopies
{
    private const int WholeBytes = 32 << 20, PageBytes = 4 << 10, SampledPart = 10, MaxRuns = 1024;

    /// <summary>Refuses test or validation files that only some ranks have. Collective.</summary>
    /// <exception cref="InvalidDataException">The ranks differ.</exception>
    public static void CheckSplitFiles(ReadingGroup group, string name, bool hasTest, bool hasValidation)
    {
        string[] all = group.AllGather($"{(hasTest ? "" : "no ")}test and {(hasValidation ? "" : "no ")}validation");
        int other = Array.FindIndex(all, files => files != all[0]);
        if (other < 0) return;
        throw new InvalidDataException(
            $"the hosts' data differ: {name} has {all[0]} files on rank 0, but {all[other]} files on rank {other}: give such files to "
            + "every host, or to none");
    }

    /// <summary>Refuses files that differ between ranks, unless each host has its own. Collective.</summary>
    /// <exception cref="InvalidDataException">The files differ; or each host has its own, but some of those are the same.</exception>
    /// <returns>This rank's place among those that divide its files: all ranks, if all hosts have the same files.</returns>
    public static (int Rank, int Count) Check(ReadingGroup group, string name, IReadOnlyList<DataFile> files)
    {
        if (group.Size == 1) return (0, 1);
        var own = new Listing(
            files.Count, files.Sum(static file => file.Length),
            Hash(files.Select(static file => $"{file.Folder} {file.Length}{file.Lake?.Deleted?.Id}")),
            files.Any(static file => file.Version == "") ? group.Rank : Hash(files.Select(static file => $"{file.Name} {file.Version}")),
            group.HasLocalData ? group.Rank - group.Peers.Rank : 0);
        Listing[] all = group.Concat(own);
        for (int rank = 0; rank < all.Length; rank++)
        {
            Listing other = all[rank], first = all[other.Leader];
            if (other.Sizes == first.Sizes) continue;
            throw Differ(
                $"{name} has {first.Describe()} on rank {other.Leader}, but {other.Describe()} on rank {rank}"
                + (other.Describe() == first.Describe() ? ", in other folders or of other sizes" : ""));
        }

        long[][] digests = Digests(group, files, all);
        for (int rank = 0; rank < all.Length; rank++)
        {
            int leader = (int)all[rank].Leader, run = digests[rank].AsSpan().CommonPrefixLength(digests[leader]);
            if (run == digests[rank].Length) continue;
            string file = group.HasLocalData ? name : files[run * RunLength(files)].Name + (RunLength(files) > 1 ? " or a later file" : "");
            throw Differ($"{file} has other content on rank {rank} than on rank {leader}");
        }

        int[][] alike = [.. all.Select(static listing => (int)listing.Leader).Distinct()
            .GroupBy(rank => (all[rank].Sizes, string.Join(' ', digests[rank])), static (_, ranks) => ranks.ToArray())];
        if (alike.Length == 1) return (group.Rank, group.Size);
        return Array.Find(alike, ranks => ranks.Length > 1 && all[ranks[0]].Files > 0) is [var one, var twin, ..]
            ? throw new InvalidDataException(
                $"the hosts of ranks {one} and {twin} have the same data in {name}, which --local-data would count twice: give each host "
                + "its own files")
            : group.Peers;
    }

    private static InvalidDataException Differ(string difference) => new(
        $"the hosts' data differ: {difference}: give every host the same data, or pass --local-data to use the union of their files");

    /// <summary>Returns for each rank the hashes of runs of consecutive files; none if no other copy has the same sizes.</summary>
    private static long[][] Digests(ReadingGroup group, IReadOnlyList<DataFile> files, Listing[] all)
    {
        ILookup<(long Sizes, long Versions), int> copies = Enumerable.Range(0, all.Length).ToLookup(rank => all[rank].Copy);
        if (copies.Count == 1) return Array.ConvertAll(all, static _ => Array.Empty<long>());
        Listing own = all[group.Rank];
        int[] readers = [.. copies[own.Copy]];
        int rivals = copies.Count(copy => copy.Key.Sizes == own.Sizes);
        long[][] parts = group.Gather(group.Together(
            () => rivals == 1 ? [] : HashPages(files, own.Bytes, rivals, Array.IndexOf(readers, group.Rank), readers.Length)));
        var sums = copies.ToDictionary(
            static copy => copy.Key,
            copy => copy.Select(rank => parts[rank]).Aggregate(static (sum, next) => [.. sum.Zip(next, static (a, b) => a ^ b)]));
        return Array.ConvertAll(all, listing => sums[listing.Copy]);
    }

    private static long[] HashPages(IReadOnlyList<DataFile> files, long bytes, int copies, int reader, int readers)
    {
        long pages = (bytes + PageBytes - 1) / PageBytes;
        long sampled = bytes <= WholeBytes ? pages : Math.Clamp(pages / SampledPart / copies, 2, WholeBytes / PageBytes);
        (long next, long last, long start) = (sampled * reader / readers, sampled * (reader + 1) / readers, 0);
        var hashes = new long[Math.Min(files.Count, MaxRuns)];
        var buffer = new byte[PageBytes];
        for (int file = 0; file < files.Count && next < last; start += files[file++].Length)
        {
            long length = files[file].Length;
            if (Offset() >= length) continue;
            using Stream stream = files[file].Open();
            for (; next < last && Offset() < length; next++)
            {
                long from = stream.Position = Math.Max(0, Offset());
                Span<byte> page = buffer.AsSpan(0, (int)(Math.Min(length, Offset() + PageBytes) - from));
                long hash = Hash(page[..stream.ReadAtLeast(page, page.Length, throwOnEndOfStream: false)]);
                hashes[file / RunLength(files)] ^= (long)SplitMix64.Hash((ulong)(hash + start + from));
                // The page continues in the next file.
                if (Offset() + PageBytes > length) break;
            }
        }

        return hashes;

        long Offset() => (next * (pages - 1) / Math.Max(1, sampled - 1) * PageBytes) - start;
    }

    private static int RunLength(IReadOnlyList<DataFile> files) => (files.Count + MaxRuns - 1) / MaxRuns;

    private static long Hash(ReadOnlySpan<byte> bytes) => BitConverter.ToInt64(SHA256.HashData(bytes));

    private static long Hash(IEnumerable<string> lines) =>
        lines.Chunk(MaxRuns).Aggregate(0L, static (hash, some) => Hash(Encoding.UTF8.GetBytes($"{hash:x} {string.Join('\n', some)}")));

    /// <summary>A rank's files, with hashes of their sizes and versions, and the first rank that must have the same.</summary>
    private readonly record struct Listing(long Files, long Bytes, long Sizes, long Versions, long Leader)
    {
        public (long, long) Copy => (Sizes, Versions);

        public string Describe() => $"{Bytes:N0} bytes in {Plural.Count(Files, "file")}";
    }
}
