using Google.Protobuf;
using Skein.Core;
using Skein.Core.Notices;

namespace Skein.ParameterServer.Control;

/// <content>Sums and what is kept, which workers wait for.</content>
internal sealed partial class CoordinatorState
{
    private readonly Dictionary<string, SumRound> sums = [];
    private readonly Dictionary<string, ByteString> kept = [];
    private readonly Signal changed = new();
    private long endedSums;
    private TimeSpan lastProgress;

    /// <summary>Restarts the timeouts of all waits. A worker that waits makes no progress, so this one is being waited for.</summary>
    public void RecordProgress()
    {
        lock (gate) lastProgress = Now;
    }

    /// <summary>Adds a worker's values to those that the other workers contribute under the same name, and waits for them.</summary>
    /// <exception cref="ParameterServerException">The job failed, the workers disagree, or one did not contribute in time.</exception>
    public Task<SumResult> SumAsync(string name, int worker, double[] values, bool keepsJobOpen, CancellationToken cancellationToken)
    {
        SumRound? round;
        lock (gate)
        {
            ThrowUnlessAlive(worker);
            if (membership.IsNewcomer(worker))
            {
                throw new ParameterServerException($"worker {worker} has joined during a fit, so its first call must be that fit");
            }

            if (!sums.TryGetValue(name, out round)) sums.Add(name, round = new(name, values.Length) { KeepsJobOpen = keepsJobOpen });
            round.Contribute(worker, values);
            UpdateSums();
            changed.Set();
        }

        return WaitAsync(
            () => round.Failure is { } failure ? throw new ParameterServerException(failure) : round.Result,
            () =>
            {
                int[] awaited = [.. round.MissingOf(membership.AwaitedWorkers)];
                string missing = $"{Plural.Inflect(awaited.Length, "worker")} {RankList.Format(awaited)}";
                round.Fail(
                    $"worker {worker} waited {options.Timeout.TotalSeconds:0.###} s for {missing} to contribute to "
                    + $"the sum '{name}'");
                changed.Set();
                return round.Failure!;
            },
            cancellationToken);
    }

    /// <summary>Keeps what worker 0 says for the others.</summary>
    /// <exception cref="ParameterServerException">The job failed, or another worker said it.</exception>
    public void Keep(int worker, string name, ByteString value)
    {
        lock (gate)
        {
            ThrowUnlessAlive(worker);
            if (worker != 0 && name != CoordinatorClient.Preemption)
            {
                throw new ParameterServerException($"worker {worker} cannot set the shared value '{name}': only worker 0 can");
            }

            kept[name] = value;
            changed.Set();
        }
    }

    /// <summary>Waits for what worker 0 keeps under that name.</summary>
    /// <exception cref="ParameterServerException">The job failed, or worker 0 did not say it in time.</exception>
    public Task<ByteString> FetchAsync(int worker, string name, CancellationToken cancellationToken) => WaitAsync(
        () => kept.GetValueOrDefault(name),
        () => $"worker {worker} waited {options.Timeout.TotalSeconds:0.###} s for worker 0 to set the shared value '{name}'",
        cancellationToken);

    /// <summary>
    /// Asks <paramref name="poll"/>, under the lock, after every change until it has a result. Once no worker has made progress for
    /// the timeout, asks <paramref name="explain"/> who waited for whom.
    /// </summary>
    private async Task<T> WaitAsync<T>(Func<T?> poll, Func<string> explain, CancellationToken cancellationToken)
        where T : class
    {
        TimeSpan start = Now;
        while (true)
        {
            Task change;
            TimeSpan left;
            lock (gate)
            {
                if (poll() is { } result) return result;
                if (membership.View.Failure is { } failure) throw new ParameterServerException(failure);
                if (lastProgress > start) start = lastProgress;
                left = start + options.Timeout - Now;
                if (left <= TimeSpan.Zero) throw new ParameterServerException(explain());
                change = changed.Next;
            }

            // After a timeout, the next round looks once more, and then says who waited for whom.
            await Signal.WaitAsync(change, left, options.Clock, cancellationToken).ConfigureAwait(false);
        }
    }

    private void ThrowUnlessAlive(int worker)
    {
        if (membership.View.Failure is { } failure) throw new ParameterServerException(failure);
        if (!membership.View.Workers.Contains(worker))
        {
            throw new ParameterServerException($"worker {worker} is not, or is no longer, part of the job");
        }
    }

    private void UpdateSums()
    {
        // A sum that the failure has interrupted must not end without the lost worker.
        if (membership.View.Failure is not null) return;
        IReadOnlyCollection<int> awaited = membership.AwaitedWorkers;
        foreach ((string name, SumRound round) in sums.ToArray())
        {
            if (!round.TryEnd(awaited)) continue;
            sums.Remove(name);
            endedSums++;

            // A worker that joined now would begin with a sum that the others are past, and all would wait for one another.
            if (round.KeepsJobOpen) membership.RequireAdmission();
            else membership.Close();
        }
    }
}
