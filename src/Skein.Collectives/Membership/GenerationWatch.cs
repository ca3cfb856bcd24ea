namespace Skein.Collectives.Membership;

/// <summary>
/// Monitors the ranks of an elastic job while they train, to find lost ranks and new processes that wait to join. Every rank reads the
/// heartbeat of rank 0, and rank 0 reads those of all other ranks.
/// </summary>
internal sealed class GenerationWatch(ElasticRendezvous rendezvous, Heartbeat heartbeat, TimeProvider clock)
{
    /// <summary>Whether new processes wait to join the job. Only rank 0 checks this.</summary>
    public bool HasNewcomers { get; private set; }

    /// <summary>
    /// Waits until a peer is lost or this rank cannot reach the store, and returns the reason; null if the watch is cancelled.
    /// </summary>
    /// <param name="rank">This rank.</param>
    /// <param name="worldSize">The current number of ranks.</param>
    /// <param name="hasLeft">Returns whether a rank has shut down cleanly.</param>
    /// <param name="cancellationToken">Ends the watch.</param>
    public async Task<string?> AwaitLossAsync(int rank, int worldSize, Func<int, bool> hasLeft, CancellationToken cancellationToken)
    {
        int[] watchedRanks = rank == 0 ? [.. Enumerable.Range(1, worldSize - 1)] : [0];
        try
        {
            while (true)
            {
                await Task.Delay(heartbeat.Interval, clock, cancellationToken).ConfigureAwait(false);
                // If the store does not answer within the silence timeout, the other ranks have already dropped this one.
                using var timer = new CancellationTokenSource(heartbeat.SilenceTimeout, clock);
                using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken, timer.Token);
                int[] missing = await rendezvous.FindMissingAsync(watchedRanks, limit.Token).ConfigureAwait(false);
                foreach (int peer in missing)
                {
                    if (!hasLeft(peer)) return $"rank {peer} was lost: its process has exited or stopped sending heartbeats";
                }

                if (rank != 0) continue;
                timer.CancelAfter(heartbeat.SilenceTimeout);
                HasNewcomers = await rendezvous.HasNewcomersAsync(limit.Token).ConfigureAwait(false);
            }
        }
        catch (Exception error) when (error is OperationCanceledException or SkeinException or ObjectDisposedException)
        {
            if (cancellationToken.IsCancellationRequested) return null;
            double seconds = heartbeat.SilenceTimeout.TotalSeconds;
            return $"rank {rank} has not reached the job's store for {seconds:0.#} s: it is cut off from the others";
        }
    }
}
