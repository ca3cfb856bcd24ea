using System.Diagnostics;
using Microsoft.Extensions.Logging;
using Orleans.Storage;
using Skein.Core;

namespace Skein.Federated.Server.Grains;

/// <summary>Runs rounds of training or of statistics in the background, and tracks the devices that take part.</summary>
internal abstract partial class RoundsGrain(TimeSpan roundTime, ILogger logger, CancellationToken stopping) : Grain, IDisposable
{
    // Below the time after which a call counts as lost.
    public static readonly TimeSpan LongestWait = TimeSpan.FromSeconds(10);
    public static readonly TimeSpan Pause = TimeSpan.FromSeconds(1);

    // A call that still waits when the process ends would keep it from ending.
    protected readonly CancellationTokenSource end = CancellationTokenSource.CreateLinkedTokenSource(stopping);
    protected readonly Attendance attendance = new(roundTime, static () => Stopwatch.GetElapsedTime(0));
    protected readonly RoundDeadline deadline = new(roundTime, static () => Stopwatch.GetElapsedTime(0));
    protected readonly Signal change = new(), arrival = new();
    protected SumExchange? sum;
    protected Task? rounds;

    protected abstract OpenRound? Open { get; }

    public override async Task OnDeactivateAsync(DeactivationReason reason, CancellationToken cancellationToken)
    {
        await end.CancelAsync();
        if (rounds is not null) await Task.WhenAny(rounds);
    }

    public Task LeaveAsync(int client, Guid visit)
    {
        attendance.Leave(client, visit);
        return Task.CompletedTask;
    }

    public Task RemoveAsync(int client, bool isRevoked)
    {
        // Unlike a round of training, a query loses little if it fails.
        if (Query is not null) deadline.Abandon(client);
        attendance.Remove(client, isRevoked);
        deadline.Remove(client, isRevoked);
        arrival.Set();
        return Task.CompletedTask;
    }

    public Task MissAsync(int client, Guid visit)
    {
        deadline.Miss(client, visit);
        return Task.CompletedTask;
    }

    public Task<byte[]> ExchangeAsync(int client, int round, int step, byte[] message) => Open?.Number == round
        ? SumExchange.ExchangeAsync(sum, client, step, message, arrival, end.Token)
        : Task.FromResult(SumExchange.LeftOut);

    public void Dispose() => end.Dispose();

    /// <summary>Runs rounds, and retries one that fails, until the work is finished, the grain ends or another silo takes over.</summary>
    protected async Task RunRoundsAsync(Func<bool> isFinished, Func<Task> runRound)
    {
        string? problem = null;
        while (!isFinished() && !end.IsCancellationRequested)
        {
            try
            {
                await runRound();
            }
            catch (OperationCanceledException) when (end.IsCancellationRequested)
            {
                return;
            }
            catch (InconsistentStateException)
            {
                // Another silo considers this one dead, and has resumed the work.
                DeactivateOnIdle();
                return;
            }
            catch (Exception error)
            {
                // Usually a full disk. Nothing is lost, and the round waits for space.
                if (error.Message != problem) logger.LogError("the round is paused and will be retried: {Reason}", error.Message);
                problem = error.Message;
                await Task.Delay(Pause, CancellationToken.None);
            }
        }
    }
}
