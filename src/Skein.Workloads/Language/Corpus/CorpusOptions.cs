using System.Runtime.ExceptionServices;

namespace Skein.Workloads.Language.Corpus;

/// <summary>Says which processes tokenize a corpus, and where its tokens and samples are kept. Immutable.</summary>
internal sealed record CorpusOptions
{
    public ReadingGroup Group { get; init; } = ReadingGroup.Alone;

    /// <summary>The cache; null for the user's.</summary>
    public DataCache? Cache { get; init; }

    /// <summary>The threads with which this process tokenizes.</summary>
    public int Threads { get; init; } = Environment.ProcessorCount;

    /// <summary>Takes the number of lines or rows that this rank has read.</summary>
    public Action<long>? Progress { get; init; }

    /// <summary>Takes the number of rows of each segment of sequences that no cache has. Tests count them.</summary>
    public Action<int>? Tokenizing { get; init; }

    /// <summary>Whether each rank may hold only its range of a large corpus's samples.</summary>
    public bool MayDivide { get; init; }

    /// <summary>Whether every rank needs all test samples, even if the training samples are divided.</summary>
    public bool NeedsAllTestSamples { get; init; }

    /// <summary>The size of files above which a corpus is large. Tests lower it.</summary>
    public long MaxSmallBytes { get; init; } = LanguageOptions.LongestText;

    /// <summary>The usual size of a cache entry. Tests lower it.</summary>
    public int SegmentBytes { get; init; } = 8 << 20;

    /// <summary>The number of held-out tokens above which a sample is scored by default. Tests lower it.</summary>
    public int MaxScoredTokens { get; init; } = 1 << 20;

    public static CorpusOptions Of(TaskOptions job)
    {
        // A process that tokenizes alone may use the cores of the local workers, since they wait for it.
        int cores = Environment.ProcessorCount / (job.Group.Size > 1 ? job.Workers.Local : 1);
        int allowed = int.TryParse(Environment.GetEnvironmentVariable("OMP_NUM_THREADS"), out int given) ? given : cores;
        return new()
        {
            Group = job.Group,
            Threads = Math.Max(1, Math.Min(cores, allowed)),
            Progress = job.Progress,
            MayDivide = !job.NeedsAllRows,
            // One rank scores the initial model.
            NeedsAllTestSamples = job.Initial is not null,
        };
    }

    /// <summary>Returns the ranks' ranges of a split; null if each holds all samples.</summary>
    public RowPartition? Divide(int count, bool isLarge, bool isTest)
    {
        bool divides = isLarge && MayDivide && Group.Size > 1 && count > 0 && !(isTest && NeedsAllTestSamples);
        return divides ? RowPartition.Even(count, Group.Rank, Group.Size) : null;
    }

    /// <summary>Tokenizes items on all <see cref="Threads"/>, and returns the results in their order.</summary>
    public TResult[] Map<TItem, TResult>(TItem[] items, Func<TItem, TResult> tokenize)
    {
        var results = new TResult[items.Length];
        try
        {
            Parallel.For(0, items.Length, new() { MaxDegreeOfParallelism = Threads }, at => results[at] = tokenize(items[at]));
        }
        catch (AggregateException errors)
        {
            ExceptionDispatchInfo.Throw(errors.InnerExceptions[0]);
        }

        return results;
    }
}
