namespace Skein.Hosting.Launching;

/// <summary>
/// Tells the launchers of a job that SIGTERM stops whether any node has saved it. One worker may save alone, as during scoring, and a
/// scheduler must hear the same from every node. If the store does not answer, each node goes by its own workers.
/// </summary>
internal sealed class SaveAgreement
{
    private const string StoppingKey = "launcher/save/pending", SavedKey = "launcher/save/done";

    private static readonly TimeSpan Poll = TimeSpan.FromMilliseconds(100);
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(1);

    // The nodes get their signals at slightly different times, so one may have ended before another has announced that it is stopping.
    private static readonly TimeSpan SignalSkew = TimeSpan.FromSeconds(2);

    private readonly TaskCompletionSource<bool> local = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private readonly NodeRendezvous nodes;
    private readonly Task hurry;
    private readonly TimeProvider clock;
    private Task<bool> agreed;

    private SaveAgreement(NodeRendezvous nodes, Task hurry, TimeProvider clock)
    {
        this.nodes = nodes;
        this.hurry = hurry;
        this.clock = clock;
        agreed = local.Task;
    }

    /// <summary>Starts listening before the workers are stopped, because the store may be gone when they have ended.</summary>
    public static SaveAgreement Begin(NodeRendezvous nodes, LaunchOptions options, Interruption interruption)
    {
        var agreement = new SaveAgreement(nodes, interruption.Second, options.Clock);
        if (options.Nodes > 1) agreement.agreed = agreement.RunAsync(Task.Delay(options.Grace, options.Clock));
        return agreement;
    }

    /// <summary>Returns whether any node has saved. A node that has not waits for the others, until the grace period ends.</summary>
    /// <param name="hasSaved">Whether a worker of this node has saved. All of them have ended.</param>
    public async Task<bool> ConcludeAsync(bool hasSaved)
    {
        local.SetResult(hasSaved);
        return await Task.WhenAny(agreed, hurry).ConfigureAwait(false) == agreed ? await agreed.ConfigureAwait(false) : hasSaved;
    }

    private async Task<bool> RunAsync(Task deadline)
    {
        bool isSaved = false;
        Task allSignalled = Task.Delay(SignalSkew, clock);
        try
        {
            await AddAsync(StoppingKey, 1).ConfigureAwait(false);
            while (!local.Task.IsCompleted && !deadline.IsCompleted)
            {
                await Task.WhenAny(local.Task, Task.Delay(Poll)).ConfigureAwait(false);
                isSaved |= await AddAsync(SavedKey, 0).ConfigureAwait(false) > 0;
            }

            bool hasSaved = await local.Task.ConfigureAwait(false);
            isSaved |= await AddAsync(SavedKey, hasSaved ? 1 : 0).ConfigureAwait(false) > 0;
            long stopping = await AddAsync(StoppingKey, -1).ConfigureAwait(false);
            while (!isSaved && (stopping > 0 || !allSignalled.IsCompleted) && !deadline.IsCompleted)
            {
                await Task.Delay(Poll).ConfigureAwait(false);
                // In this order, because a node reports its save before its end.
                stopping = await AddAsync(StoppingKey, 0).ConfigureAwait(false);
                isSaved = await AddAsync(SavedKey, 0).ConfigureAwait(false) > 0;
            }

            // The store ends with its host, and the others must read it once more.
            if (isSaved && nodes.HostsStore) await Task.Delay(4 * Poll).ConfigureAwait(false);
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            isSaved |= await local.Task.ConfigureAwait(false);
        }

        // A node of an elastic job that got no signal reports its save as the end of the job.
        return isSaved || nodes.Failure is { IsCompletedSuccessfully: true, Result.ExitCode: Signals.TryAgain };
    }

    private async Task<long> AddAsync(string key, long amount)
    {
        using var limit = new CancellationTokenSource(Patience, clock);
        return await nodes.Store.AddAsync(key, amount, limit.Token).ConfigureAwait(false);
    }
}
