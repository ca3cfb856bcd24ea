using Skein.Core.Work;

namespace Skein.Training.Strategies;

/// <summary>
/// A strategy's connection to the job's <see cref="ChunkQueue"/>, for asynchronous workers such as those of parameter servers. A chunk is
/// the samples of one worker's step. Each worker requests its next chunk when it is ready, so that faster workers can train more.
/// </summary>
internal interface IStepQueue
{
    /// <summary>
    /// The index of this rank's worker, from 0. A worker that joined late has an index of <see cref="Workers"/> or above.
    /// </summary>
    int Worker { get; }

    /// <summary>The number of workers with which the job started.</summary>
    int Workers { get; }

    /// <summary>The number of consecutive ranks that form a worker, and split each of its chunks.</summary>
    int RanksPerWorker => 1;

    /// <summary>Whether a worker may train more chunks than another.</summary>
    bool AllowsUnequalWork { get; }

    /// <summary>The support for workers that join and leave; null if the job is not elastic.</summary>
    IElasticWork? Elastic => null;

    /// <summary>Whether this rank must not save when it fails, as when the job continues without it.</summary>
    bool LeavesLastSaveToOthers => false;

    /// <summary>
    /// Returns whether all ranks have the same setup; a fit uses the queue only then. The default is true, because
    /// <see cref="IOtherRanks.FindDifference"/> has already compared the setup. Collective.
    /// </summary>
    bool IsSetupEqualOnAllRanks(string setup) => true;

    /// <summary>
    /// Starts a new queue for a fit. With <paramref name="isPinned"/>, each worker trains exactly one fixed chunk of every step. Until the
    /// fit ends, <see cref="IOtherRanks.AllReduceRequests"/> must be a collective.
    /// </summary>
    void Begin(bool isPinned);

    /// <summary>Reports this worker's progress, and returns a grant: its next chunk, and the job's progress at that moment.</summary>
    ChunkGrant Take(ChunkRequest request);

    /// <summary>A barrier over all workers. Afterwards this rank's state includes the chunks that they have trained.</summary>
    void WaitForAllWorkers();

    /// <summary>After a failure, brings the model up to date with the other workers' updates, as far as they are still reachable.</summary>
    /// <returns>The job's progress as of that model; null if the latest grant is all that is known.</returns>
    ChunkGrant? Salvage();

    /// <summary>After a fit, gives rank 0's best model to the ranks that may have rejoined too late to keep it. Collective.</summary>
    void UpdateRejoinedRanks() { }
}
