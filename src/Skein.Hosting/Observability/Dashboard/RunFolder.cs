using System.Collections.Concurrent;
using System.Diagnostics;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>A run as the dashboard shows it, with what has been read of it. Thread-safe.</summary>
/// <remarks>
/// A metric keeps 16,384 points for rank 0 and 1,024 for each other rank, and beyond that shows means with a band. Above 64 ranks, only the
/// histories of 24 ranks are shown. The dashboard lists the last 500 checkpoints.
/// </remarks>
/// <param name="name">What it is called there.</param>
/// <param name="directory">Its folder.</param>
internal sealed class RunFolder(string name, string directory)
{
    // The curves are rank 0's; of the others there are only means.
    private const int LeaderDetail = 1 << 14;
    private const int OthersDetail = 1 << 10;

    // An answer says how much has been read, and the next one goes on. With shorter ones a page would mostly draw.
    private static readonly TimeSpan ReadingTime = TimeSpan.FromMilliseconds(200);

    private const int MinPause = 20;

    // Of a large run: as many rows as the page can label.
    private const int SampledRanks = 24;

    private readonly ConcurrentDictionary<int, MetricFile> files = [];
    private readonly Lock diagnosing = new();
    private readonly Lock choosing = new();
    private RankOverview? overview;
    private long overviewAt;
    private (long Stamp, RunState State)? finished;
    private IReadOnlyList<Finding> findings = [];
    private TimeSpan diagnosisTime;
    private long diagnosedAt;
    private long diagnosedStamp = -1;

    public string Name => name;

    public string Directory => directory;

    private string Result => Path.Combine(directory, RunFiles.Summary);

    /// <summary>Changes whenever something is written there.</summary>
    public long Stamp
    {
        get
        {
            if (File.Exists(Result)) return File.GetLastWriteTimeUtc(Result).Ticks;
            try
            {
                // The recorders are written to all the time, and grow never.
                return new DirectoryInfo(directory).EnumerateFiles().Where(static file => file.Extension != ".recorder")
                    .Sum(static file => file.Length + 1);
            }
            catch (IOException)
            {
                // Something was deleted meanwhile.
                return 0;
            }
        }
    }

    /// <summary>The progress of the run.</summary>
    public RunState State
    {
        get
        {
            long stamp = Stamp;
            if (finished is { } known && known.Stamp == stamp) return known.State;
            var state = RunState.Read(directory);
            // Others may turn out to have stopped though nothing is written.
            finished = state.Phase is RunPhase.Finished or RunPhase.Paused ? (stamp, state) : null;
            return state;
        }
    }

    /// <summary>The ranks that have written metrics.</summary>
    public int[] Ranks => [.. RunReader.MetricFiles(directory).Keys];

    /// <summary>The metrics of the first rank, read on by a little; null where there are none.</summary>
    public MetricFile? Leader => Metrics(Ranks.Take(1).ToArray(), TimeSpan.Zero).Files.FirstOrDefault();

    /// <summary>Chooses the ranks whose whole history is read. A large run's are its diagnosed ranks, its outliers and a sample.</summary>
    /// <returns>The ranks, and for a large run the latest state of all.</returns>
    public (int[] Ranks, RankOverview? Overview) ChooseRanks()
    {
        int[] all = Ranks;
        if (all.Length <= RankOverview.FewRanks) return (all, null);
        lock (choosing)
        {
            if (overview is null || Stopwatch.GetElapsedTime(overviewAt).TotalSeconds > RankOverview.IntervalFactor(all.Length))
            {
                overview = new RankOverview(RankState.ReadAll(directory));
                overviewAt = Stopwatch.GetTimestamp();
            }

            IEnumerable<int> diagnosed = findings.Select(static finding => finding.Rank).OfType<int>();
            IEnumerable<int> sampled = overview.Choose(SampledRanks).Select(static rank => rank.Rank);
            int[] chosen = [.. diagnosed.Union(sampled).Intersect(all).Take(SampledRanks)];
            // The first rank's file also has the curves.
            foreach (int rank in files.Keys.Except([all[0], .. chosen])) files.TryRemove(rank, out _);
            return (chosen, overview);
        }
    }

    /// <summary>The metrics of ranks, read as far as there was time for.</summary>
    /// <param name="ranks">Which.</param>
    /// <param name="time">For reading on by more than a little; null for as long as somebody waits gladly.</param>
    /// <returns>The files, and how much of them is read, from 0 to 1.</returns>
    public (MetricFile[] Files, double Read) Metrics(ReadOnlySpan<int> ranks, TimeSpan? time = null)
    {
        IReadOnlyDictionary<int, string> paths = RunReader.MetricFiles(directory);
        var all = new List<MetricFile>();
        foreach (int rank in ranks)
        {
            if (!paths.TryGetValue(rank, out string? path)) continue;
            all.Add(files.GetOrAdd(rank, _ => new MetricFile(path, rank == paths.Keys.First() ? LeaderDetail : OthersDetail)));
        }

        long start = Stopwatch.GetTimestamp();
        List<MetricFile> open = [.. all];
        do open.RemoveAll(static file => !file.ReadOn());
        while (open.Count > 0 && Stopwatch.GetElapsedTime(start) < (time ?? ReadingTime));
        return ([.. all], open.Count == 0 ? 1 : all.Average(static file => file.Read));
    }

    /// <summary>Returns what is wrong with the run, as it was a moment ago.</summary>
    public IReadOnlyList<Finding> Findings()
    {
        lock (diagnosing)
        {
            long stamp = Stamp;
            // Only with its result is a run known to be over: one that hangs writes nothing either.
            if (stamp == diagnosedStamp && File.Exists(Result)) return findings;
            // It takes a twentieth of a core at most.
            if (Stopwatch.GetElapsedTime(diagnosedAt) < MinPause * diagnosisTime) return findings;
            long start = Stopwatch.GetTimestamp();
            try
            {
                findings = Diagnosis.Of(directory);
            }
            catch (InvalidDataException)
            {
                // So far there are only logs.
            }

            (diagnosedStamp, diagnosedAt, diagnosisTime) = (stamp, Stopwatch.GetTimestamp(), Stopwatch.GetElapsedTime(start));
            return findings;
        }
    }
}
