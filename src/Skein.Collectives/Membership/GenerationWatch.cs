namespace Skein.Collectives.Rendezvous;

/// <summary>Watches a running elastic generation: every rank reads the heartbeat of rank 0, and rank 0 reads all the others.</summary>
internal sealed class GenerationWatch(ElasticRendezvous rendezvous, Heartbeat heartbeat, TimeProvider clock)
{
    /// <summary>Whether others wait for the next generation. Only rank 0 finds out.</summary>
    public bool HasNewcomers { get; private set; }

    /// <summary>Waits until a rank is lost or this one is cut off, and returns that reason; null if the watch is cancelled.</summary>
    /// <param name="rank">This one.</param>
    /// <param name="worldSize">The generation's.</param>
    /// <param name="hasLeft">Tells whether a rank has left in good order.</param>
    /// <param name="cancellationToken">Ends the watch.</param>
    public async Task<string?> AwaitLossAsync(int rank, int worldSize, Func<int, bool> hasLeft, CancellationToken cancellationToken)
    {
        int[] watchedRanks = rank == 0 ? [.. Enumerable.Range(1, worldSize - 1)] : [0];
        try
        {
            while (true)
            {
                await Task.Delay(heartbeat.Interval, clock, cancellationToken).ConfigureAwait(false);
                using var timer = new CancellationTokenSource(heartbeat.SilenceTimeout, clock);
                using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken, timer.Token);
                foreach (int peer in await rendezvous.FindMissingAsync(watchedRanks, limit.Token).ConfigureAwait(false))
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
            return $"rank {rank} has not reached the job's store for {heartbeat.SilenceTimeout.TotalSeconds:0.#} s: it is cut off from the others";
        }
    }
}
