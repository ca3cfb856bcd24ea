using Skein.Core.Work;

namespace Skein.ParameterServer.Control;

/// <content>The chunks of a fit, and the workers that join or leave it.</content>
internal sealed partial class CoordinatorState
{
    /// <summary>The most chunks that a worker takes in one call.</summary>
    public const int MaxChunks = 8;

    private readonly Queue<int> applicants = new();
    private readonly Dictionary<int, Admission> admissions = [];
    private (int Fit, ChunkQueue Queue)? chunksOfFit;

    /// <summary>Gives a worker its next chunks of a fit, and returns the last one. The fit's first request creates the queue.</summary>
    /// <exception cref="ParameterServerException">The job failed, or the workers are in different fits.</exception>
    public ChunkGrant TakeChunk(int worker, int fit, bool isPinned, ChunkRequest request, int count)
    {
        lock (gate)
        {
            // The survivors of a failed job ask for no chunks, to learn which ones are trained.
            if (count == 0 && chunksOfFit?.Fit == fit) return chunksOfFit.Value.Queue.Describe(chunk: 0);
            ThrowUnlessAlive(worker);
            if (fit < chunksOfFit?.Fit)
            {
                throw new ParameterServerException(
                    $"worker {worker} asked for a chunk of fit {fit}, which the job does not share: every worker must make the same calls");
            }

            if (chunksOfFit?.Fit != fit) chunksOfFit = (fit, new ChunkQueue(options.Workers, isPinned));
            ChunkQueue queue = chunksOfFit.Value.Queue;
            ChunkGrant grant = queue.Take(worker, request);
            for (int taken = 1; taken < Math.Min(count, MaxChunks); taken++)
            {
                grant = queue.Take(worker, request with { FirstUnfinished = 0 });
            }

            // Before its first step, a fit has collectives that a newcomer would repeat alone.
            if (worker == 0 && request.Step > 0) AdmitApplicants(request.Step);
            return grant;
        }
    }

    /// <inheritdoc cref="ChunkQueue.Adopt"/>
    public (long[] Chunks, bool HasMore) AdoptChunks(int worker, long step)
    {
        lock (gate)
        {
            ThrowUnlessAlive(worker);
            return chunksOfFit?.Queue.Adopt(membership.AwaitedWorkers, step) ?? ([], false);
        }
    }

    /// <summary>Waits until an extra worker can take part in the first fit. If it has missed no sum, it starts at step 0.</summary>
    /// <exception cref="ParameterServerException">The job failed, or the fit ended first.</exception>
    public Task<Admission> AwaitAdmissionAsync(int worker, CancellationToken cancellationToken)
    {
        lock (gate)
        {
            ThrowUnlessAlive(worker);
            if (!membership.IsNewcomer(worker)) return Task.FromResult(new Admission(0, 0));
            applicants.Enqueue(worker);
        }

        return WaitAsync(
            () => membership.IsClosed
                ? throw new ParameterServerException($"worker {worker} cannot join: the workers of this job have finished training")
                : admissions.GetValueOrDefault(worker),
            () => $"worker {worker} waited {options.Timeout.TotalSeconds:0.###} s for worker 0 to take a step, at which it could join",
            cancellationToken);
    }

    // Worker 0 is within this step, so every earlier sum has ended, and no later one can have.
    private void AdmitApplicants(long step)
    {
        while (applicants.TryDequeue(out int worker))
        {
            admissions[worker] = new Admission(step, endedSums);
            membership.Admit(worker);
            changed.Set();
        }
    }
}

/// <summary>The step of a fit at which an extra worker starts, and the number of sums that the others have made without it.</summary>
internal sealed record Admission(long Step, long MissedSums);
