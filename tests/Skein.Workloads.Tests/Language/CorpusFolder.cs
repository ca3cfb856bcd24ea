using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Training.Data;
using Skein.Workloads.Language.Corpus;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Language;

/// <summary>A folder for corpora and caches, with ranks as threads and limits that make a few kilobytes large.</summary>
internal sealed class CorpusFolder : IDisposable
{
    private readonly string root = Directory.CreateTempSubdirectory("skein-corpus-").FullName;

    /// <summary>Returns each sample that a rank owns as text, with its features and its labels.</summary>
    public static string[] ListOwned(Dataset<(Tensor Features, Tensor Labels)> data) =>
    [
        .. Enumerable.Range(data.Owned.First, data.Owned.Count).Select(sample =>
        {
            using var scope = NewDisposeScope();
            (Tensor features, Tensor labels) = data.Gather([sample], CPU);
            return $"{string.Join(' ', features.data<long>())} > {string.Join(' ', labels.to(float64).data<double>())}";
        }),
    ];

    public static long[] ListOrder(Dataset<(Tensor Features, Tensor Labels)> data)
    {
        var order = new long[data.Count];
        data.Shuffle(seed: 1, epoch: 0)!(0, order);
        return order;
    }

    public string PathOf(string name) => Path.Combine(root, name);

    public string Write(string name, string text)
    {
        Directory.CreateDirectory(Path.GetDirectoryName(PathOf(name))!);
        File.WriteAllText(PathOf(name), text);
        return PathOf(name);
    }

    /// <summary>Runs ranks, each with the cache that <paramref name="cacheOf"/> names.</summary>
    public T[] Run<T>(int ranks, Func<int, string> cacheOf, Func<CorpusOptions, T> body) => ThreadGroup.Run(ranks, group => body(new()
    {
        Group = group,
        Cache = new DataCache(PathOf(cacheOf(group.Rank))),
        MayDivide = true,
        MaxSmallBytes = 1000,
        SegmentBytes = 24 << 10,
        MaxScoredTokens = 500,
    }));

    public void Dispose() => Directory.Delete(root, recursive: true);
}
