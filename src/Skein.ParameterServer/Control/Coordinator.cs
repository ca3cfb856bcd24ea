namespace Skein.ParameterServer.Control;

/// <summary>
/// Coordinates a parameter-server job: it tracks workers and shard assignments, detects failures, promotes backups, assigns work and sums
/// values that workers report. Each job has one, reached through <see cref="Service"/>. Thread-safe.
/// </summary>
internal sealed class Coordinator : IAsyncDisposable
{
    private static readonly TimeSpan TickPeriod = TimeSpan.FromMilliseconds(100);

    private readonly CoordinatorState state;
    private readonly CancellationTokenSource stopping = new();
    private readonly Task ticking;
    private readonly Task watching;

    /// <summary>Creates a coordinator, which then waits for workers and servers to register.</summary>
    /// <exception cref="ArgumentOutOfRangeException">A number in <paramref name="options"/> is out of its range.</exception>
    public Coordinator(CoordinatorOptions options)
    {
        options.Validate();
        state = new CoordinatorState(options);
        Service = new ControlService(Protocol.Coordination.BindService(new CoordinationService(state)), Protocol.Coordination.Descriptor);
        ticking = Task.Run(TickAsync);
        watching = options.Roster.WatchAsync(options, state.DepartWorker, state.DepartServer, stopping.Token);
    }

    /// <summary>The gRPC service that workers and servers call through <see cref="CoordinatorClient"/>.</summary>
    public ControlService Service { get; }

    /// <summary>Completes when the job ends: with null after all workers have left, or with the reason if the job failed.</summary>
    public Task<string?> Finished => state.Ended;

    /// <summary>
    /// Stops the coordinator, failing the job if it has not ended. Workers and servers are notified while the service is still hosted.
    /// </summary>
    public async ValueTask DisposeAsync()
    {
        if (stopping.IsCancellationRequested) return;
        await stopping.CancelAsync().ConfigureAwait(false);
        await ticking.ConfigureAwait(false);
        await watching.ConfigureAwait(false);
        state.Fail("the coordinator was stopped before the job finished");
        state.Close();
        stopping.Dispose();
    }

    private async Task TickAsync()
    {
        using var timer = new PeriodicTimer(TickPeriod);
        try
        {
            while (await timer.WaitForNextTickAsync(stopping.Token).ConfigureAwait(false)) state.Tick();
        }
        catch (OperationCanceledException)
        {
            // The coordinator stops.
        }
    }
}
