using Skein.Training;

namespace Skein.Workloads.Tasks;

/// <summary>A job's prepared data in one process. Owns what it loads.</summary>
internal abstract class TaskData(LearningTask task, TaskOptions options) : IDisposable
{
    public LearningTask Task => task;

    public TaskOptions Options => options;

    /// <summary>Describes the data to the user.</summary>
    public IReadOnlyList<string> Report { get; set; } = [];

    /// <summary>For a network, the models, objective and defaults that suit this data. Loading may refine them.</summary>
    public virtual Workload? Network => null;

    /// <summary>The rows as tensors; null before they are loaded, and for a task that keeps them in a form of its own.</summary>
    public TrainingData? Splits { get; set; }

    /// <summary>The number of training rows on all ranks.</summary>
    public abstract int Rows { get; }

    /// <summary>Identifies the training rows. A learner's checkpoint with another identity is refused.</summary>
    public abstract (uint? Checksum, string? Preprocessing) Identity { get; }

    /// <summary>How the test rows were chosen.</summary>
    public abstract HeldOutRows HeldOut { get; }

    /// <summary>Whether the test rows are those that validate the model.</summary>
    public abstract bool TestsOnValidation { get; }

    /// <summary>Whether the task scores the model. Otherwise it has only its trainer's loss.</summary>
    public bool IsScored => task.Traits.Metrics.Count > 0 || Splits?.Target is not null;

    /// <summary>Whether a user's workload gives each rank samples of its own, by <c>OfThisRank</c>.</summary>
    public bool HasRankShards => Splits is { Train.IsOfThisRank: true } or { Test.IsOfThisRank: true }
        or { Validation.Data.IsOfThisRank: true };

    /// <summary>
    /// Estimates the largest worker's host memory, this data included, for a job on the CPU with any number of workers. It works before
    /// the data is loaded, and calls no other rank. Returns null if nothing is known, as of a user's own model.
    /// </summary>
    public virtual MemoryNeed? EstimateMemory(MemoryUse use) => null;

    /// <summary>Loads whatever needs LibTorch. Call it once, before the fit.</summary>
    public virtual ValueTask LoadAsync(CancellationToken cancellationToken) => default;

    /// <summary>Returns the size of all ranks' rows, for a task that accepts <c>--fit-workers</c>. Collective.</summary>
    public virtual long CountRowBytes(ReadingGroup peers) => 0;

    /// <summary>Returns the content of <c>model.json</c> before calibration.</summary>
    public abstract ModelDescription Describe(string model);

    /// <summary>Builds the model that the fit starts from.</summary>
    public abstract nn.Module<Tensor, Tensor> CreateModel(string model, Func<EmbeddingSpec, nn.Module<Tensor, Tensor>>? embedding = null);

    /// <summary>Throws unless the loaded split has been audited, so that no task reports a score that nothing has checked.</summary>
    public void RequireAudit()
    {
        if (Splits?.Audit is not null || task.Traits.HasOwnSplit) return;
        throw new InvalidOperationException($"the task '{task.Name}' cannot be scored: set TrainingData.Audit to the audit of its split");
    }

    /// <summary>Throws unless the ranks have the same rows, without which their shares add up to none of their tables.</summary>
    public virtual void CheckSame(ReadingGroup peers) =>
        peers.CheckSame(Options.Data, $"{Rows:N0} training rows{(Identity.Checksum is { } sum ? $" with checksum {sum:x8}" : "")}");

    /// <summary>Returns the record of the training rows that a later <see cref="CheckOverlap"/> reads; null if there is none.</summary>
    public virtual TrainedSamples? Record(ReadingGroup peers) => null;

    /// <summary>Returns notices if the model of <c>--init-from</c> was trained on rows that are held out now.</summary>
    public virtual Notice[] CheckOverlap(ReadingGroup peers) => [];

    public virtual void Dispose() => Splits?.Dispose();
}

/// <summary>How rows were held out: <c>random</c>, <c>group</c>, <c>time</c> or <c>file</c>, and whose groups stayed together.</summary>
internal sealed record HeldOutRows(string Kind, string? GroupColumn)
{
    /// <summary>Whether the user has chosen the rows.</summary>
    public bool IsGiven => Kind == "file";

    public static HeldOutRows Of(TaskOptions options, bool hasTestData) => new(
        hasTestData ? "file" : options.TimeColumn is not null ? "time" : options.GroupColumn is not null ? "group" : "random",
        options.GroupColumn);
}
