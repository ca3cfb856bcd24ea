using System.Collections.Concurrent;
using Skein.Training.Compression;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// Data parallelism that does not wait for stragglers: each step averages the gradients of the ranks that finish first (Chen et al. 2016,
/// "Revisiting distributed synchronous SGD"). A late rank drops its gradient but applies the same update, so all ranks stay bitwise equal.
/// </summary>
/// <remarks>
/// Each rank has a background thread, which takes part in every step's all-reduce even while the training thread is late:
/// <list type="number">
/// <item>A rank that has computed its gradient reports that to rank 0.</item>
/// <item>When enough ranks have reported, rank 0 broadcasts which ranks contribute.</item>
/// <item>The background threads all-reduce the contributions, and queue the sum for their training threads.</item>
/// </list>
/// <para>
/// Runs are not bitwise reproducible, because timing decides which ranks finish first, and the samples of a dropped gradient do not count
/// in that epoch. Every rank must take part in each all-reduce, and a late one contributes zeros. The job therefore still waits for a rank
/// that is frozen, unreachable or more than eight steps behind. Not thread-safe.
/// </para>
/// <para>With partitioned data, the job also waits for every rank's samples.</para>
/// </remarks>
internal sealed class BackupWorkers : GroupStrategy, IDeclaresTraits
{
    // A late rank queues one summed gradient for each step that it has missed. When its queue is full, the others wait.
    private const int MaxMissed = 8;

    // A message to rank 0 has the number of the step that its sender has finished, or one of these signals.
    private const long KeepAlive = -1, End = -2;

    // Rank 0 waits for a quarter of the group's timeout before it sends itself a KeepAlive.
    private const int KeepAlivesPerTimeout = 4;

    // The all-reduced vector: the flattened gradients, a flag for each parameter that has a gradient, and these scalars.
    private const int ScalarCount = 3;
    private static readonly Index Loss = ^3, Weight = ^2, StopFlag = ^1;

    private readonly ProcessGroup exchangeGroup;
    private readonly Thread exchangeThread;
    private readonly int quorum;
    private Parameter[] parameters = [];
    private long steps;
    private bool isDisposed;

    // Shared by the training thread and the exchange thread.
    private readonly BlockingCollection<(float[] Values, bool IncludesLocal)> sums = new(MaxMissed);
    private volatile float[] localValues = [];
    private volatile bool stopRequested;
    private volatile Exception? failure;

    // Used only by rank 0's exchange thread.
    private readonly HashSet<int> readyRanks = [];
    private long decidedSteps;
    private int endedRanks;

    private BackupWorkers(ProcessGroup group, ProcessGroup exchangeGroup, int backups)
        : base(group)
    {
        this.exchangeGroup = exchangeGroup;
        quorum = group.WorldSize - backups;
        exchangeThread = new Thread(RunExchanges) { IsBackground = true, Name = $"skein-meetings-{group.Rank}" };
        exchangeThread.Start();
    }

    /// <summary>The number of this rank's gradients that were dropped because they arrived too late.</summary>
    public long Dropped { get; private set; }

    StrategyTraits IDeclaresTraits.Traits => AddGroupState(DeclaredTraits.BackupWorkers) with { RunsPassesTogether = false };

    /// <summary>Creates the strategy. All ranks must call it.</summary>
    /// <param name="group">All ranks, including the backups. The caller disposes the group after the strategy.</param>
    /// <param name="backups">The number of gradients that each step may omit, from 1 to the world size minus 1.</param>
    public static async Task<BackupWorkers> CreateAsync(ProcessGroup group, int backups)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(backups, 1);
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(backups, group.WorldSize);
        // The exchange thread needs its own group, because its collectives are not ordered with those of the training thread.
        ProcessGroup? exchangeGroup = await group.SplitAsync(0, group.Rank).ConfigureAwait(false);
        return new BackupWorkers(group, exchangeGroup!, backups);
    }

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        VectorLimit.CheckTrainable(model, "backup workers");
        // This must precede the collectives of base.Prepare: the first rank to pass them may soon need this rank's vector.
        parameters = ModelParameters.Trainable(model);
        localValues = new float[checked((int)parameters.Sum(static parameter => parameter.numel()) + parameters.Length + ScalarCount)];
        base.Prepare(model, isChanged);
    }

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        stopRequested = step.StopRequested;
        // If this step's sum is already queued, this rank is late, and skips its passes to catch up.
        if (!sums.TryTake(out (float[] Values, bool IncludesLocal) sum))
        {
            StepOutcome local = step.BackwardMeasured(1);
            using (TimeCommunication())
            {
                if (!sums.TryTake(out sum)) sum = Contribute(local);
            }
        }

        if (!sum.IncludesLocal) Dropped++;
        steps++;
        return step.Update(UnpackAverage(sum.Values, step.IsSum));
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing && !isDisposed)
        {
            isDisposed = true;
            try
            {
                SendToCoordinator(End);
            }
            catch (SkeinException)
            {
                // The job has failed, and the other ranks have noticed that themselves.
            }

            // Drain the queue, because a full one would block the exchange thread.
            foreach (var _ in sums.GetConsumingEnumerable()) { }
            exchangeThread.Join();
            exchangeGroup.DisposeAsync().AsTask().Wait();
            sums.Dispose();
        }

        base.Dispose(disposing);
    }

    /// <summary>Offers this rank's gradient for the current step, and waits for the step's sum, which may not include it.</summary>
    private (float[] Values, bool IncludesLocal) Contribute(StepOutcome local)
    {
        PackLocalValues(local);
        SendToCoordinator(steps);
        try
        {
            return sums.Take();
        }
        catch (InvalidOperationException) when (failure is not null)
        {
            throw failure;
        }
    }

    private void SendToCoordinator(long stepOrSignal) => exchangeGroup.Send<long>([Group.Rank, stepOrSignal], destination: 0);

    private void PackLocalValues(StepOutcome local)
    {
        using var noGradient = no_grad();
        Span<float> tail = localValues.AsSpan(^(parameters.Length + ScalarCount));
        Gradients.Flatten(parameters, localValues, tail);
        tail[Loss] = local.Loss;
        tail[Weight] = local.Weight;
        tail[StopFlag] = local.Stop ? 1 : 0;
    }

    /// <summary>Sets the parameters' gradients from an all-reduced vector, and returns the step's outcome.</summary>
    private StepOutcome UnpackAverage(float[] sum, bool isSummedLoss)
    {
        using var noGradient = no_grad();
        ReadOnlySpan<float> tail = sum.AsSpan(^(parameters.Length + ScalarCount));
        float weight = tail[Weight];
        // For a mean loss, the weight is the fraction of the batch that has arrived. A summed loss is divided in the update.
        float scale = isSummedLoss || weight == 0 ? 1 : 1 / weight;
        int offset = 0;
        foreach ((int i, Parameter parameter) in parameters.Index())
        {
            int length = (int)parameter.numel();
            if (tail[i] == 0)
            {
                // No contributing rank has a gradient for this parameter.
                parameter.grad = null;
            }
            else
            {
                using DisposeScope scope = NewDisposeScope();
                Tensor values = empty(parameter.shape);
                sum.AsSpan(offset, length).CopyTo(TensorMemory.Span<float>(values));
                parameter.grad = HostStaging.ToDevice(values.mul_(scale).to(parameter.dtype), parameter.device);
            }

            offset += length;
        }

        return new StepOutcome(tail[Loss] * scale, Stop: tail[StopFlag] > 0, isSummedLoss ? weight : 1);
    }

    /// <summary>The loop of the exchange thread, which all-reduces each step's gradients until a rank is disposed or lost.</summary>
    private void RunExchanges()
    {
        // 1 for each rank that contributes to the step. A negative first element means instead that rank -1 - element has ended.
        var contributors = new int[WorldSize];
        try
        {
            while (true)
            {
                if (Group.Rank == 0) SelectContributors(contributors);
                exchangeGroup.Broadcast(contributors.AsSpan());
                if (contributors[0] < 0)
                {
                    failure = new PeerLostException($"rank {-1 - contributors[0]} has stopped training: its strategy was disposed");
                    break;
                }

                // Without contributors, the broadcast was only a keep-alive.
                if (Array.TrueForAll(contributors, static flag => flag == 0)) continue;

                float[] sum = new float[localValues.Length];
                bool includesLocal = contributors[Group.Rank] != 0;
                if (includesLocal) localValues.CopyTo(sum, 0);
                else if (stopRequested) sum[StopFlag] = 1;
                exchangeGroup.AllReduce(sum.AsSpan());
                sums.Add((sum, includesLocal));
            }

            sums.CompleteAdding();
            // Rank 0 must still receive the other ranks' End messages, but waits for at most one timeout.
            for (int keepAlives = 0; Group.Rank == 0 && endedRanks < WorldSize && keepAlives < KeepAlivesPerTimeout;)
            {
                if (ReceiveMessage().StepOrSignal == KeepAlive) keepAlives++;
            }
        }
        catch (SkeinException error)
        {
            failure = error;
            sums.CompleteAdding();
        }
    }

    /// <summary>
    /// On rank 0, waits until a quorum has finished the next step, and flags those ranks. If that takes long, it flags no rank, so that
    /// the other ranks' broadcast does not time out.
    /// </summary>
    private void SelectContributors(int[] contributors)
    {
        Array.Clear(contributors);
        while (readyRanks.Count < quorum)
        {
            (int rank, long stepOrSignal) = ReceiveMessage();
            if (stepOrSignal == KeepAlive) return;
            if (stepOrSignal == End)
            {
                contributors[0] = -1 - rank;
                return;
            }

            // A report of an earlier step comes from a late rank.
            if (stepOrSignal == decidedSteps) readyRanks.Add(rank);
        }

        foreach (int rank in readyRanks) contributors[rank] = 1;
        readyRanks.Clear();
        decidedSteps++;
    }

    private (int Rank, long StepOrSignal) ReceiveMessage()
    {
        long[] message = new long[2];   // [rank, step or signal]
        CollectiveHandle receive = exchangeGroup.RecvAsync<long>(message);
        if (Task.WaitAny([receive.AsTask()], Group.Timeout / KeepAlivesPerTimeout) < 0) SendToCoordinator(KeepAlive);
        receive.Wait();
        if (message[1] == End) endedRanks++;
        return ((int)message[0], message[1]);
    }
}
