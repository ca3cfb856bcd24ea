using System.Threading.Channels;
using Skein.Collectives.Primitives;
using Skein.Federated.Devices;

namespace Skein.Federated.Programs;

/// <summary>
/// Hands a federation's rounds to the program's thread. A <see cref="DeviceClient"/> expects to call the training code, but here the user's
/// program has the control. So the client runs in a background task, and waits in <see cref="TrainAsync"/> while the program trains.
/// </summary>
/// <remarks>Only the program's thread touches the model. The background task sees vectors alone.</remarks>
internal sealed class RoundExchange(DeviceClient client, ModelSignature signature, int length) : ILocalTrainer, IDisposable
{
    // The time in which the client can tell the coordinator not to wait for this site.
    private static readonly TimeSpan WithdrawalTime = TimeSpan.FromSeconds(10);

    private readonly Channel<Request> requests = Channel.CreateUnbounded<Request>();
    private readonly CancellationTokenSource stopping = new();
    private Task<int>? running;

    // The latest request of the background task, and the one that the program is training for.
    private Request? latest, current;

    public ModelSignature Signature => signature;

    public int Length => length;

    public bool HasOwnData => true;

    public OptimizerSupport Optimizers => OptimizerSupport.Custom;

    public DeviceClient Client => client;

    /// <summary>The final shared weights; null until the federation has ended.</summary>
    public float[]? FinalWeights { get; private set; }

    /// <summary>The number of rounds that accepted this process's update, once the federation has ended.</summary>
    public int AcceptedRounds { get; private set; }

    /// <summary>Waits for the next round that selects this site. Returns null once the federation has ended.</summary>
    /// <exception cref="FederatedException">The coordinator or the site's policy refuses, or the coordinator stays unreachable.</exception>
    public LocalRound? Receive()
    {
        running ??= Task.Run(RunAsync);
        while (requests.Reader.WaitToReadAsync().AsTask().Block())
        {
            if (requests.Reader.TryRead(out current)) return current.Round;
        }

        AcceptedRounds = running.Block();
        return null;
    }

    /// <summary>Passes the result of the received round to the client, which protects and delivers it.</summary>
    public void Send(ClientUpdate update) => current!.Update.TrySetResult(update);

    public async Task<(ClientUpdate Update, double Loss)> TrainAsync(LocalRound round, CancellationToken cancellationToken)
    {
        if (round.Term is not null || round.PrivateSteps is not null)
        {
            throw new FederatedException(
                $"round {round.Round} changes the training steps, which are this program's own: ask the coordinator for --strategy fedavg, "
                + "without --privacy samples");
        }

        // A restarted coordinator may ask for a round again. The program has already run its epochs, so it must not see them twice.
        if (latest is null || latest.Round.Round != round.Round || !latest.Round.Parameters.SequenceEqual(round.Parameters))
        {
            latest = new Request(round, new(TaskCreationOptions.RunContinuationsAsynchronously));
            requests.Writer.TryWrite(latest);
        }

        // The program's loss stays at the site.
        return (await latest.Update.Task.WaitAsync(cancellationToken).ConfigureAwait(false), Loss: 0);
    }

    public Task<LocalEvaluation?> EvaluateAsync(float[] parameters, CancellationToken cancellationToken) =>
        Task.FromResult<LocalEvaluation?>(null);

    public void Finish(float[] parameters) => FinalWeights = parameters;

    /// <summary>Withdraws from an unfinished round, and unlocks the site's state.</summary>
    public void Dispose()
    {
        current?.Update.TrySetException(new FederatedException("the program has left its loop"));
        stopping.CancelAfter(WithdrawalTime);
        // The client's error is swallowed, because the program's is the one to report.
        running?.ContinueWith(static done => done.Exception, TaskScheduler.Default).Block();
        client.Dispose();
        stopping.Dispose();
    }

    private async Task<int> RunAsync()
    {
        try
        {
            return await client.RunAsync(this, stopping.Token).ConfigureAwait(false);
        }
        finally
        {
            requests.Writer.Complete();
        }
    }

    private sealed record Request(LocalRound Round, TaskCompletionSource<ClientUpdate> Update);
}
