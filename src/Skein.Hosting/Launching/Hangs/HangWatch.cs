using Microsoft.Extensions.Logging;
using Skein.Core.Files;
using Skein.Hosting.Observability;

namespace Skein.Hosting.Launching.Hangs;

/// <summary>Notices that the ranks of a job make no progress, and finds out what each of them is doing.</summary>
internal sealed class HangWatch : IAsyncDisposable
{
    private const int FramesTold = 6;
    private static readonly TimeSpan Beat = TimeSpan.FromSeconds(1);

    // What a thread only waits in says nothing of why.
    private static readonly string[] Waiting = ["System.", "Interop", "Microsoft.", "Skein."];

    private readonly string directory;
    private readonly HangOptions options;
    private readonly ILogger logger;
    private readonly Func<IReadOnlyDictionary<int, int>> processes;
    private readonly Action<string> end;
    private readonly CancellationTokenSource closing = new();
    private readonly Task watching;

    /// <param name="launch">With what to do, and the run's folder.</param>
    /// <param name="processes">The numbers of this node's processes, by rank.</param>
    /// <param name="end">Ends the job, for the reason that it is told.</param>
    public HangWatch(LaunchOptions launch, Func<IReadOnlyDictionary<int, int>> processes, Action<string> end)
    {
        (directory, options, logger, this.processes, this.end) = (launch.RunDirectory!, launch.Hangs!, launch.Logger, processes, end);
        watching = WatchAsync(launch.Clock);
    }

    /// <inheritdoc/>
    public async ValueTask DisposeAsync()
    {
        await closing.CancelAsync().ConfigureAwait(false);
        await watching.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        closing.Dispose();
    }

    private async Task WatchAsync(TimeProvider clock)
    {
        using var timer = new PeriodicTimer(Beat, clock);
        string before = "";
        long since = clock.GetTimestamp();
        bool isTold = false;
        while (await timer.WaitForNextTickAsync(closing.Token).ConfigureAwait(false))
        {
            long[] calls = [.. RunFiles.Find(directory, RunFiles.RankRecorder).Values.Select(FlightRecording.CountStarted)];
            // On a shared disk, every node's launcher looks at every rank's files.
            TimeSpan period = Beat * RankOverview.IntervalFactor(calls.Length);
            if (period != timer.Period) timer.Period = period;
            string now = Progress(calls);
            if (now != before)
            {
                (before, since, isTold) = (now, clock.GetTimestamp(), false);
                continue;
            }

            TimeSpan silence = clock.GetElapsedTime(since);
            // Before the ranks have met there is nothing to tell, and limits of its own.
            if (isTold || now.Length == 0 || silence < options.After) continue;
            isTold = true;
            try
            {
                options.Found(Look(silence));
            }
            catch (Exception error) when (error is IOException or InvalidDataException or UnauthorizedAccessException)
            {
                logger.LogWarning("the ranks make no progress, and the cause could not be diagnosed: {Message}", error.Message);
            }

            if (options.EndsJob) end($"the ranks have made no progress for {silence.TotalSeconds:0} s");
        }
    }

    /// <summary>Something that differs as soon as any rank has begun a collective or a message, or ended a step.</summary>
    private string Progress(long[] calls)
    {
        string[] steps = [.. RunReader.MetricFiles(directory).Values];
        if (calls.Length + steps.Length == 0) return "";
        // A program that tells of no steps may say something.
        string[] told = steps.Length > 0 ? steps : [.. RunFiles.Find(directory, RunFiles.RankLog).Values];
        IEnumerable<FileInfo> files = told.Order(StringComparer.Ordinal).Select(static path => new FileInfo(path));
        // On a full disk, a step changes only the time of its file.
        return string.Join(' ', calls.Concat(files.Select(static file => file.Length + file.LastWriteTimeUtc.Ticks)));
    }

    private HangReport Look(TimeSpan silence)
    {
        // First, while the ranks wait: who is looked into stands still.
        IReadOnlyList<Finding> findings = Diagnosis.Of(directory);
        IReadOnlyList<FlightRecording> recordings = RunRecord.ReadRecordings(directory, leftOut: null);
        return new HangReport(silence, findings, [.. processes().OrderBy(static rank => rank.Key).Select(rank =>
        {
            // What was started may be a script, and the rank what that has started.
            FlightRecording? own = recordings.FirstOrDefault(recording => recording.Rank == rank.Key && recording.IsRunning);
            return Look(rank.Key, own?.ProcessId ?? rank.Value);
        })]);
    }

    private HungRank Look(int rank, int process)
    {
        try
        {
            IReadOnlyList<ManagedThread> threads = ManagedStacks.Of(process);
            string path = Path.Combine(directory, RunFiles.RankStacks(rank));
            DurableFile.Write(path, file =>
            {
                using var text = new StreamWriter(file, leaveOpen: true);
                foreach (ManagedThread thread in threads)
                {
                    text.WriteLine($"{thread.Name}:");
                    foreach (string frame in thread.Frames) text.WriteLine($"    {frame}");
                    text.WriteLine();
                }
            });
            return new HungRank(rank, InnermostOf(threads), path);
        }
        catch (Exception error) when (error is InvalidOperationException or IOException or UnauthorizedAccessException)
        {
            logger.LogWarning("cannot read the stack of rank {Rank}: {Message}", rank, error.Message);
            return new HungRank(rank, [error.Message], null);
        }
    }

    /// <summary>Returns what the thread that trains is in, or another one with code of the program's own.</summary>
    private static string[] InnermostOf(IReadOnlyList<ManagedThread> threads)
    {
        ManagedThread? chosen = threads.FirstOrDefault(static thread => thread.Frames.Any(IsTraining))
            ?? threads.FirstOrDefault(static thread => thread.Frames.Any(IsOwn)) ?? (threads.Count > 0 ? threads[0] : null);
        return chosen is null ? ["no managed code"] : [.. chosen.Frames.Take(FramesTold)];
    }

    // The thread's name does not tell, because the main thread keeps that of the process.
    private static bool IsTraining(string frame) => frame.StartsWith("Skein.Training.LibTorch.TrainingThread", StringComparison.Ordinal);

    private static bool IsOwn(string frame) => !Array.Exists(Waiting, prefix => frame.StartsWith(prefix, StringComparison.Ordinal));
}
