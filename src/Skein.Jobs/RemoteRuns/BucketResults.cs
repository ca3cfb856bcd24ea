using Skein.Data.Preprocessing.Decisions;
using Skein.Training.Checkpointing.Buckets;
using Skein.Workloads.Trained;

namespace Skein.Jobs.RemoteRuns;

/// <summary>
/// Rank 0's changes to the model in a bucket and to its records, under a <see cref="ResultsClaim"/>. They follow from what the bucket
/// holds, because any node of an elastic job may become rank 0, and only the first has staged the previous run. Thread-safe.
/// </summary>
/// <param name="directory">The staging directory.</param>
/// <param name="storage">The run directory.</param>
internal sealed class BucketResults(string directory, Bucket storage)
{
    // Readers stop following a run once it has a summary, and this host may not outlive the commit.
    private static readonly string[] History =
    [
        StoredFormat.MarkerName, RunFiles.Configuration, RunFiles.Metrics, RunFiles.Membership, RunFiles.CheckpointLog, RunFiles.Choices,
        RunFiles.Folds, TrainedSamples.FileName, RunDecisions.FileName,
    ];

    private readonly Lock gate = new();
    private bool hasWithdrawn;

    /// <summary>
    /// Does in the bucket what <see cref="RunWriter.Begin"/> does in a folder: keeps the previous model with its records under other names,
    /// and publishes this job's <c>job.json</c>. It has no effect after one success, or once a commit has begun.
    /// </summary>
    /// <exception cref="IOException">A request failed within brief time limits; the call can be repeated.</exception>
    public void WithdrawSummary()
    {
        lock (gate)
        {
            if (hasWithdrawn) return;
            BucketTimeouts limits = storage.Timeouts.Brief;
            Dictionary<string, BucketFile> stored = storage.ListBelow("", "/", limits).ToDictionary(static file => file.Key);
            if (stored.TryGetValue(RunFiles.Summary, out BucketFile? summary))
            {
                if (stored.TryGetValue(RunFiles.Job, out BucketFile? job)) Copy(job, RunFiles.PreviousJob, limits);
                Copy(summary, RunFiles.PreviousSummary, limits);
            }

            storage.Delete("", [.. stored.Keys.Intersect([RunFiles.Summary, RunFiles.ModelWeights])], limits);
            storage.Put(RunFiles.Job, BoundedFile.ReadAllBytes(Path.Combine(directory, RunFiles.Job)), limits);
            hasWithdrawn = true;
        }
    }

    /// <summary>Replaces the bucket's model and its records with those of the staging directory.</summary>
    /// <exception cref="IOException">A request failed. The bucket still has a whole model, if it had one.</exception>
    public void Commit()
    {
        lock (gate) hasWithdrawn = true;
        TryUploadHistory();
        new PendingModel(storage).Complete();
        RunUploader.ReplaceResults(directory, storage, ListStoredResults());
        ResultsClaim.MarkCommitted(directory);
    }

    private void Copy(BucketFile file, string name, BucketTimeouts limits) => storage.Put(name, storage.Get(file, limits), limits);

    private void TryUploadHistory()
    {
        try
        {
            RunUploader.Send(directory, storage, History);
        }
        catch (IOException)
        {
            // The model does not depend on them. The node's last upload tries again, and warns.
        }
    }

    // A user's own files in the model folder stay, as in a local run.
    private IEnumerable<string> ListStoredResults()
    {
        IEnumerable<string> ofTasks = TaskRegistry.All.SelectMany(static task => task.Traits.Files);
        string[] known = [RunFiles.ModelDescription, RunFiles.ModelWeights, .. ofTasks];
        IEnumerable<string> model = storage.Files(RunFiles.ModelFolder).Keys.Intersect(known);
        return model.Select(static name => $"{RunFiles.ModelFolder}/{name}").Concat(storage.Files("").Keys);
    }
}
