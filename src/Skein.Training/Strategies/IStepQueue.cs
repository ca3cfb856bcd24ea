using Skein.Core;

namespace Skein.Training;

/// <summary>A strategy's connection to the job's <see cref="ChunkQueue"/>, for workers whose steps do not synchronize.</summary>
internal interface IStepQueue
{
    /// <summary>This rank's worker, from 0. One that has joined the job later is <see cref="Workers"/> or above.</summary>
    int Worker { get; }

    int Workers { get; }

    /// <summary>The number of consecutive ranks that form a worker, and divide its chunks.</summary>
    int RanksPerWorker => 1;

    /// <summary>Whether a worker may train more chunks than another.</summary>
    bool AllowsSharing { get; }

    /// <summary>Null unless workers may be added, and the chunks of lost ones are reassigned.</summary>
    IElasticWork? Elastic => null;

    /// <summary>Whether this rank must not save when it fails, as when the job continues without it.</summary>
    bool LeavesLastSaveToOthers => false;

    /// <summary>
    /// Called first in a fit, which uses the queue only if all ranks have the same setup. By default they have, because
    /// <see cref="IOtherRanks.FindDifference"/> has compared it. Collective.
    /// </summary>
    bool IsSetupEqualOnAllRanks(string setup) => true;

    /// <summary>Starts a new queue for a fit. Until the fit ends, <see cref="IOtherRanks.AllReduceRequests"/> must be a collective.</summary>
    void Begin(bool isPinned);

    /// <inheritdoc cref="ChunkQueue.Take"/>
    ChunkGrant Take(ChunkRequest request);

    /// <summary>Waits until all workers are here. Afterwards this rank's state includes the chunks that they have trained.</summary>
    void WaitForAllWorkers();

    /// <summary>After a failure, brings the model up to date with the other workers' updates, as far as they can be had.</summary>
    /// <returns>The job's progress as of that model; null if the latest grant is all that is known.</returns>
    ChunkGrant? Salvage();

    /// <summary>After a fit, gives rank 0's best model to the ranks that may have rejoined too late to keep it. Collective.</summary>
    void UpdateRejoinedRanks() { }
}
