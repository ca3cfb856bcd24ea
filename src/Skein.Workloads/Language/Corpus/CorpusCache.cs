using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Core.Numerics;
using Skein.Core.Units;
using Skein.Data;

namespace Skein.Workloads.Language.Corpus;

/// <summary>How some files become a <see cref="TokenCorpus"/>.</summary>
/// <param name="Settings">A text that changes with everything that shapes the tokens; null if they cannot be cached.</param>
/// <param name="Sources">The files.</param>
/// <param name="Width">The size of a value; see <see cref="CorpusWriter"/>.</param>
/// <param name="Tokenize">Writes this rank's share, and returns the findings of all ranks, which are serializable. Collective.</param>
internal sealed record CorpusRecipe<TFindings>(string? Settings, CorpusFiles[] Sources, int Width, Func<CorpusWriter, TFindings> Tokenize);

/// <summary>
/// Finds a corpus in the <see cref="DataCache"/>, or else has the ranks tokenize their shares. A manifest lists the segments. Its key does
/// not name the ranks, so any number of them finds the tokens again, as long as each segment is in the cache of one. Otherwise they read
/// the files again, and tokenize only the missing or damaged segments.
/// </summary>
/// <remarks>
/// Fine-tuning examples and a BERT classifier's texts are cached in the same way, but every start checks and splits the classifier's table.
/// At every start, a worker reads its segments once to check their CRC-32C. If the hosts see other paths or modification times, each worker
/// reuses only its own host's segments.
/// <para>
/// Only one worker can read each compressed file, so a compressed corpus should have several files.
/// </para>
/// </remarks>
internal static class CorpusCache
{
    /// <summary>Identifies the code that reads and tokenizes.</summary>
    public static readonly string Build = string.Join(
        ' ', new[] { typeof(CorpusCache), typeof(Table), typeof(Quantity) }.Select(static type => type.Module.ModuleVersionId));

    /// <summary>Returns a corpus, and the findings of its tokenization. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad, or changed while it was being read.</exception>
    /// <exception cref="IOException">The tokens fit neither into memory nor into the cache.</exception>
    public static (TokenCorpus Corpus, TFindings Findings) Open<TFindings>(CorpusRecipe<TFindings> recipe, CorpusOptions options)
    {
        ReadingGroup group = options.Group;
        DataCache cache = options.Cache ?? DataCache.Default;
        string? key = recipe.Settings is null ? null : AgreeOnKey(recipe.Settings, recipe.Sources, group);
        var store = new SegmentStore(cache, isCached: key is not null);
        // Processes that read alone take turns, so only the first one tokenizes.
        using IDisposable? turn = key is not null && group.Size == 1 ? cache.Reserve(key) : null;
        CachedSegment[] surviving = [];
        if (key is not null && Find<TFindings>(cache, key, group) is { } known)
        {
            TokenCorpus found = CreateCorpus(known);
            Segment[] lost = found.HoldShare();
            if (lost is []) return (found, known.Findings);
            var listed = known.Segments.Zip(known.Summaries, static (segment, summary) => new CachedSegment(segment, summary));
            surviving = [.. listed.ExceptBy(lost, static one => one.Segment)];
        }

        Manifest<TFindings> manifest = Tokenize(recipe, store, surviving, options);
        if (key is not null) Store(cache, key, manifest, isReserved: turn is not null);
        TokenCorpus written = CreateCorpus(manifest);
        Segment[] deleted = written.HoldShare();
        if (deleted is not []) throw new IOException($"tokens were deleted from {cache.Folder} during the preparation: run the job again");
        store.CloseOthers(manifest.Segments);
        return (written, manifest.Findings);

        TokenCorpus CreateCorpus(Manifest<TFindings> listed) =>
            new(store, listed.Segments, listed.Ranks, recipe.Width, group) { SourceNames = listed.Sources };
    }

    /// <summary>Returns a small result that depends only on some files and settings, from any rank's cache. Collective.</summary>
    /// <param name="settings">Names the result.</param>
    /// <param name="files">The files.</param>
    /// <param name="options">Has the ranks and the cache.</param>
    /// <param name="compute">Returns the same serializable result on all ranks, if no cache has it. Collective.</param>
    public static T Remember<T>(string settings, CorpusFiles files, CorpusOptions options, Func<T> compute) =>
        Open(new CorpusRecipe<T>(settings, [files], Width: 1, _ => compute()), options).Findings;

    // Each host has its own versions of the files, and the tokens depend on all of them.
    private static string AgreeOnKey(string settings, CorpusFiles[] sources, ReadingGroup group)
    {
        IEnumerable<string> versions = sources.Select(static files => $"{files.Name} {files.IsText}\n{files.Version}");
        byte[] identity = Encoding.UTF8.GetBytes(string.Join("\n\n", [Build, settings, .. versions]));
        string[] all = group.AllGather(Convert.ToHexStringLower(SHA256.HashData(identity)));
        return $"tokens {string.Join(' ', all.Distinct().Order(StringComparer.Ordinal))}";
    }

    private static Manifest<T>? Find<T>(DataCache cache, string key, ReadingGroup group)
    {
        Manifest<T>? own = Read<T>(cache, key);
        int teller = Array.IndexOf(group.Concat(own is not null), true);
        return teller < 0 ? null : group.AllGather(group.Rank == teller ? own : null)[teller];
    }

    private static Manifest<T>? Read<T>(DataCache cache, string key)
    {
        try
        {
            using FileStream? file = cache.Find(key);
            if (file is null || file.Length < sizeof(uint) || file.Length > Array.MaxLength) return null;
            var content = new byte[file.Length];
            file.ReadExactly(content);
            ReadOnlySpan<byte> json = content.AsSpan(sizeof(uint));
            return Crc32C.Of(json) == BitConverter.ToUInt32(content) ? JsonSerializer.Deserialize<Manifest<T>>(json) : null;
        }
        catch (Exception error) when (error is JsonException or IOException)
        {
            return null;
        }
    }

    private static Manifest<T> Tokenize<T>(CorpusRecipe<T> recipe, SegmentStore store, CachedSegment[] surviving, CorpusOptions options)
    {
        ReadingGroup group = options.Group;
        var folders = new SourceFolders([.. recipe.Sources.SelectMany(static files => files.Files)]);
        ILookup<Guid, CachedSegment> byDigest = surviving.ToLookup(static one => one.Segment.Digest);
        var writer = new CorpusWriter(store, recipe.Width, folders, options) { Surviving = byDigest };
        T findings = recipe.Tokenize(writer);
        group.Together(() =>
        {
            if (Array.Find(recipe.Sources, static files => !files.IsUnchanged()) is not { } changed) return;
            throw new InvalidDataException($"{changed.Name} changed while it was being read: wait until it is complete");
        });

        Segment[] all = group.Concat(writer.Segments.ToArray());
        List<byte[]>[] summaries = group.AllGather(writer.Summaries);
        return new(group.Size, all, [.. summaries.SelectMany(static ofRank => ofRank)], folders.Names, findings);
    }

    private static void Store<T>(DataCache cache, string key, Manifest<T> manifest, bool isReserved)
    {
        byte[] json = JsonSerializer.SerializeToUtf8Bytes(manifest);
        byte[] content = [.. BitConverter.GetBytes(Crc32C.Of(json)), .. json];
        using IDisposable? reservation = isReserved ? null : cache.Reserve(key);
        try
        {
            cache.Add(key, content.Length, file => file.Write(content)).Dispose();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The manifest only saves the next run's time.
        }
    }

    private sealed record Manifest<T>(int Ranks, Segment[] Segments, byte[][] Summaries, string[] Sources, T Findings);
}
