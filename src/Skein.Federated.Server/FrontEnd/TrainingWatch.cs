using Orleans.Persistence.Redis;
using Skein.Core;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Follows the training, so that however many devices wait here cost its grain one call. Thread-safe.</summary>
internal sealed class TrainingWatch(IGrainFactory grains, FederatedServerOptions options) : IAsyncDisposable
{
    private static readonly TimeSpan Pause = TimeSpan.FromMilliseconds(200);

    // Left to the collector: the host and its services both dispose this.
    private readonly CancellationTokenSource end = new();
    private volatile TaskCompletionSource<TrainingView> next = NewSignal();
    private readonly TaskCompletionSource<TrainingView> finished = NewSignal();
    private readonly TaskCompletionSource<TrainingView> started = NewSignal();
    private Task? following;

    /// <summary>The progress of the training.</summary>
    public TrainingView Current { get; private set; } = null!;

    /// <summary>Completes when <see cref="Current"/> is set.</summary>
    public Task Started => started.Task;

    /// <summary>Completes when the last round has ended.</summary>
    public Task Finished => finished.Task;

    /// <summary>Cancelled when this process is about to end, so that nobody waits here any longer.</summary>
    public CancellationToken Ending => end.Token;

    /// <summary>Begins to follow.</summary>
    public async Task StartAsync()
    {
        Current = await grains.GetGrain<ITrainingGrain>(options.Run).FollowAsync(-1).ConfigureAwait(false);
        following = FollowAsync();
        started.SetResult(Current);
    }

    /// <summary>
    /// Tells whether a call of the training failed because its silo is gone: another one takes it over, and answers soon.
    /// </summary>
    public static bool IsTakenOver(Exception error) =>
        error is OrleansException or TimeoutException or OperationCanceledException or IOException or RedisStorageException;

    /// <summary>Waits for a change, and returns where the training is then, or when the time is over.</summary>
    public async Task<TrainingView> NextAsync(TrainingView seen, TimeSpan time, CancellationToken cancellationToken)
    {
        Task<TrainingView> change = next.Task;
        if (Current.Version != seen.Version) return Current;
        bool isChanged = await Signal.WaitAsync(change, time, TimeProvider.System, cancellationToken).ConfigureAwait(false);
        return isChanged ? await change.ConfigureAwait(false) : Current;
    }

    public async ValueTask DisposeAsync()
    {
        await end.CancelAsync().ConfigureAwait(false);
        next.TrySetResult(Current);
        if (following is not null) await following.ConfigureAwait(false);
    }

    private async Task FollowAsync()
    {
        while (!end.IsCancellationRequested)
        {
            if (Current.IsFinished) finished.TrySetResult(Current);
            try
            {
                Task<TrainingView> change = grains.GetGrain<ITrainingGrain>(options.Run).FollowAsync(Current.Version);
                TrainingView view = await change.WaitAsync(end.Token).ConfigureAwait(false);
                if (view.Version == Current.Version) continue;
                Current = view;
                TaskCompletionSource<TrainingView> waited = next;
                next = NewSignal();
                waited.TrySetResult(view);
            }
            catch (OperationCanceledException) when (end.IsCancellationRequested)
            {
                return;
            }
            catch (Exception error) when (IsTakenOver(error))
            {
                await Task.Delay(Pause, CancellationToken.None).ConfigureAwait(false);
            }
        }
    }

    private static TaskCompletionSource<TrainingView> NewSignal() => new(TaskCreationOptions.RunContinuationsAsynchronously);
}
