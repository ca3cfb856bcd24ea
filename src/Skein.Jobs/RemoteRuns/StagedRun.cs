using System.ComponentModel;
using System.Diagnostics;
using Skein.Core;
using Skein.Core.Platform;
using Skein.Core.Runs;
using Skein.Training.Checkpointing;

namespace Skein.Jobs.RemoteRuns;

/// <summary>
/// One node's part of a run directory in a bucket. The job works in a local staging directory, which is uploaded while it runs and
/// completely when it ends, however it ends. Checkpoints do not pass through it.
/// </summary>
/// <remarks>
/// Changed files are uploaded every three seconds, or less often as they grow. <c>model/model.json</c> and then <c>summary.json</c> are
/// uploaded last. A resumed job continues the metrics.
/// </remarks>
/// <param name="Url">The run directory.</param>
/// <param name="Endpoint">The URL of an S3-compatible service; null for the environment's, or Amazon S3.</param>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed record StagedRun(string Url, string? Endpoint)
{
    // Temporary files are not uploaded.
    private const string SpentMarker = "checkpoints-spent.tmp";

    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(3);

    // Whole files are uploaded, so the pause grows with them.
    private const int PausePerUpload = 4;

    // The files that a new rank 0 of an elastic job continues.
    private static readonly string[] Shared =
        [RunFiles.Job, RunFiles.Configuration, RunFiles.Metrics, RunFiles.Membership, RunFiles.CheckpointLog, RunFiles.Choices];

    /// <summary>The first launch rank on this node. The node of rank 0 locks the run and removes an earlier run's results.</summary>
    public int FirstRank { get; init; }

    /// <summary>The number of ranks on this node.</summary>
    public int Ranks { get; init; } = 1;

    /// <summary>Whether nothing is uploaded until training begins, so that a job that its workers refuse changes no object.</summary>
    public bool WaitsForTraining { get; init; } = true;

    /// <summary>Runs a job in a staging directory that starts with the earlier run's files, so that it can resume on any machine.</summary>
    /// <param name="job">Receives the staging directory, and returns the exit code.</param>
    /// <exception cref="UsageException">The URL is invalid, or the bucket does not exist.</exception>
    /// <exception cref="IOException">Another job uses the run, or the last upload failed; that message names the local copy.</exception>
    public async Task<int> RunAsync(Func<string, Task<int>> job)
    {
        ArgumentNullException.ThrowIfNull(job);
        using var session = new Session(this);
        int code;
        try
        {
            code = await job(session.Directory);
        }
        catch
        {
            session.FinishOrReport();
            throw;
        }

        session.Finish(isRefused: code == ExitCodes.BadUsage);
        return code;
    }

    /// <summary>Has the checkpoints deleted once the model is in the bucket. Until then only they outlive this host.</summary>
    internal static void DeleteCheckpointsAfterUpload(string directory) => File.WriteAllBytes(Path.Combine(directory, SpentMarker), []);

    /// <summary>Catches up with what rank 0 has written on other nodes, when a worker here becomes rank 0.</summary>
    internal void Inherit(string directory)
    {
        Bucket storage = CheckpointLocation.Open(Url, Endpoint).AsBucket!;
        foreach (BucketFile file in storage.ListFolder("").Files.Where(static file => Shared.Contains(file.Key)))
        {
            // They only grow, so the longer copy is the later one.
            var local = new FileInfo(Path.Combine(directory, file.Key));
            if (!local.Exists || local.Length < file.Length) RunMirror.Download(storage, file, directory);
        }
    }

    private IEnumerable<BucketFile> FilesToStage(RunMirror mirror)
    {
        IReadOnlyList<BucketFile> top = mirror.List("").Files;
        if (FirstRank > 0) return top.IntersectBy(Enumerable.Range(FirstRank, Ranks).Select(RunFiles.RankMetrics), static file => file.Key);
        return top.Where(static file => RunMirror.IsRecord(file.Key) || file.Key == RunFiles.ModelWeights
            || file.Key.StartsWith(RunFiles.EventsPrefix, StringComparison.Ordinal)).Concat(mirror.List($"{RunFiles.ModelFolder}/").Files);
    }

    private sealed class Session : IDisposable
    {
        private readonly StagedRun run;
        private readonly RunMirror mirror;
        private readonly RunUploader uploader;
        private readonly IDisposable? held;
        private readonly Lock gate = new();
        private readonly ManualResetEventSlim ending = new();
        private readonly Thread uploads;
        private bool isFinished;

        public Session(StagedRun run)
        {
            (this.run, mirror) = (run, new RunMirror(run.Url, run.Endpoint));
            try
            {
                // Some services would create a misspelt bucket for the lock.
                mirror.List("");
                held = run.FirstRank > 0 ? null : mirror.Storage.TryLock() ?? throw new IOException(
                    $"the run directory {run.Url} is in use by a running job: choose another --run-dir, or wait until that job ends");
                if (held is not null) new PendingModel(mirror.Storage).Complete();
                mirror.Download([.. run.FilesToStage(mirror)]);
                uploader = new RunUploader(Directory, mirror.Storage);
            }
            catch
            {
                held?.Dispose();
                mirror.Dispose();
                throw;
            }

            // A job that ignores a signal is ended by Environment.Exit.
            AppDomain.CurrentDomain.ProcessExit += OnExit;
            uploads = new Thread(UploadPeriodically) { IsBackground = true, Name = "skein run upload" };
            uploads.Start();
        }

        public string Directory => mirror.Directory;

        public void Finish(bool isRefused)
        {
            using IDisposable? terminate = HostProcess.HandlesSignals
                ? SystemProcesses.Current.Handle(ProcessSignal.Terminate, static () => { })
                : null;
            lock (gate)
            {
                if (isFinished) return;
                isFinished = true;
                ending.Set();
                uploads.Join();
                try
                {
                    if (!(isRefused && run.WaitsForTraining) || uploader.HasTrainingBegun) uploader.Upload(isFinal: true);
                    if (File.Exists(Path.Combine(Directory, SpentMarker))) DeleteCheckpoints();
                    mirror.Dispose();
                }
                catch (Exception error) when (error is IOException or UnauthorizedAccessException)
                {
                    RunUrl.Remove(Directory);
                    throw new IOException(
                        $"the run could not be uploaded to {run.Url} ({error.Message}); its files are in {Directory}", error);
                }
                finally
                {
                    held?.Dispose();
                }
            }
        }

        /// <summary>Finishes after a failure, which remains the error that is thrown.</summary>
        public void FinishOrReport()
        {
            try
            {
                Finish(isRefused: true);
            }
            catch (IOException error)
            {
                Messages.Report(error.Message);
            }
        }

        public void Dispose()
        {
            AppDomain.CurrentDomain.ProcessExit -= OnExit;
            ending.Dispose();
        }

        private void DeleteCheckpoints()
        {
            try
            {
                new CheckpointFolder(CheckpointLocation.Open($"{run.Url}/{RunFiles.CheckpointFolder}", run.Endpoint)).DeleteAll();
            }
            catch (IOException error)
            {
                Messages.Warn(NoticeCode.Checkpoint, $"the run is complete, but its checkpoints could not be deleted: {error.Message}");
            }
        }

        private void OnExit(object? sender, EventArgs arguments) => FinishOrReport();

        private void UploadPeriodically()
        {
            bool hasWarned = false;
            for (TimeSpan pause = Interval; !ending.Wait(pause);)
            {
                long start = Stopwatch.GetTimestamp();
                try
                {
                    if (!run.WaitsForTraining || uploader.HasTrainingBegun) uploader.Upload(isFinal: false);
                }
                catch (Exception error) when (error is IOException or UnauthorizedAccessException)
                {
                    if (!hasWarned)
                    {
                        Messages.Warn(NoticeCode.Storage, $"{run.Url} is not up to date, and the job continues: {error.Message}");
                    }

                    hasWarned = true;
                }

                pause = Interval + (PausePerUpload * Stopwatch.GetElapsedTime(start));
            }
        }
    }
}
