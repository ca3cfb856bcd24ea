using System.Collections.Concurrent;
using System.Diagnostics;
using Skein.Collectives;
using Skein.Training.Compression;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Data parallelism that does not wait for stragglers: each step averages the gradients of the ranks that finish first (Chen et al. 2016,
/// "Revisiting distributed synchronous SGD"). A late rank drops its gradient but applies the same update, so all ranks stay bitwise equal.
/// </summary>
/// <remarks>
/// Runs are not bitwise reproducible, because timing decides which ranks finish first, and the samples of a dropped gradient do not count
/// in that epoch. Every rank must take part in each all-reduce, and a late one contributes zeros. The job therefore still waits for a rank
/// that is frozen, unreachable or more than eight steps behind. Not thread-safe.
/// <para>With divided data, the job also waits for every rank's samples.</para>
/// </remarks>
public sealed class BackupWorkers : GroupStrategy, IDeclaresTraits
{
    // What a late rank still has to catch up with is in its memory, a gradient for each step; with more than this, the others wait.
    private const int MaxMissed = 8;

    private const long KeepAlive = -1;
    private const long End = -2;

    private readonly ProcessGroup exchangeGroup;
    private readonly int quorum;
    private readonly BlockingCollection<(float[] Values, bool HasOwn)> sums = new(MaxMissed);
    private readonly Thread exchangeThread;
    private readonly HashSet<int> readyRanks = [];
    private Parameter[] parameters = [];
    private volatile float[] localValues = [];
    private volatile bool stop;
    private volatile Exception? failure;
    private bool isDisposed;
    private long steps;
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
        ArgumentNullException.ThrowIfNull(group);
        ArgumentOutOfRangeException.ThrowIfLessThan(backups, 1);
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(backups, group.WorldSize);
        // Their order is another than that of what the training thread calls.
        ProcessGroup? exchangeGroup = await group.SplitAsync(0, group.Rank).ConfigureAwait(false);
        return new BackupWorkers(group, exchangeGroup!, backups);
    }

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        VectorLimit.CheckTrainable(model, "backup workers");
        // Before the ranks meet in it: the first to go on may soon need this one's part.
        parameters = ModelParameters.Trainable(model);
        localValues = new float[checked((int)parameters.Sum(static parameter => parameter.numel()) + parameters.Length + 3)];
        base.Prepare(model, isChanged);
    }

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        stop = step.StopRequested;
        if (!sums.TryTake(out (float[] Values, bool HasOwn) sum))
        {
            StepOutcome local = step.BackwardMeasured(1);
            long start = Stopwatch.GetTimestamp();
            if (!sums.TryTake(out sum)) sum = Contribute(local);
            CommunicationTime += Stopwatch.GetElapsedTime(start);
        }

        if (!sum.HasOwn) Dropped++;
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
                // The job has failed, and all know.
            }

            // What is left holds the other thread up.
            foreach (var _ in sums.GetConsumingEnumerable()) { }
            exchangeThread.Join();
            exchangeGroup.DisposeAsync().AsTask().Wait();
            sums.Dispose();
        }

        base.Dispose(disposing);
    }

    private (float[] Values, bool HasOwn) Contribute(StepOutcome local)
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

    private void SendToCoordinator(long what) => exchangeGroup.Send<long>([Group.Rank, what], destination: 0);

    // All gradients, whether each is there, and what else the ranks agree on.
    private void PackLocalValues(StepOutcome local)
    {
        using var noGradient = no_grad();
        Span<float> there = localValues.AsSpan(^(parameters.Length + 3));
        Gradients.Flatten(parameters, localValues, there);
        (there[^3], there[^2], there[^1]) = (local.Loss, local.Weight, local.Stop ? 1 : 0);
    }

    private StepOutcome UnpackAverage(float[] sum, bool isSum)
    {
        using var noGradient = no_grad();
        ReadOnlySpan<float> there = sum.AsSpan(sum.Length - parameters.Length - 3);
        (float loss, float weight, bool ends) = (there[^3], there[^2], there[^1] > 0);
        // Of a mean, the weight is the part of the batch that has arrived. A sum is divided by who updates.
        float scale = isSum || weight == 0 ? 1 : 1 / weight;
        int offset = 0;
        foreach ((int i, Parameter parameter) in parameters.Index())
        {
            int length = (int)parameter.numel();
            if (there[i] == 0)
            {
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

        return new StepOutcome(loss * scale, ends, isSum ? weight : 1);
    }

    // On a thread of its own, since the training thread of a late rank has no time for it.
    private void RunExchanges()
    {
        var arrived = new int[WorldSize];
        try
        {
            while (true)
            {
                if (Group.Rank == 0) SelectContributors(arrived);
                exchangeGroup.Broadcast(arrived.AsSpan());
                if (arrived[0] < 0)
                {
                    failure = new PeerLostException($"rank {-1 - arrived[0]} has stopped training: its strategy was disposed");
                    break;
                }

                if (Array.TrueForAll(arrived, static there => there == 0)) continue;
                float[] sum = new float[localValues.Length];
                bool hasOwn = arrived[Group.Rank] != 0;
                if (hasOwn) localValues.CopyTo(sum, 0);
                else if (stop) sum[^1] = 1;
                exchangeGroup.AllReduce(sum.AsSpan());
                sums.Add((sum, hasOwn));
            }

            sums.CompleteAdding();
            // The others still say that they end; each nothing is a quarter of the job's timeout.
            for (int nothings = 0; Group.Rank == 0 && endedRanks < WorldSize && nothings < 4;)
            {
                if (ReceiveMessage().What == KeepAlive) nothings++;
            }
        }
        catch (SkeinException error)
        {
            failure = error;
            sums.CompleteAdding();
        }
    }

    /// <summary>
    /// Rank 0 hears who is done, and says whom the next step takes: nobody yet, where the others would wait for too long.
    /// </summary>
    private void SelectContributors(int[] arrived)
    {
        Array.Clear(arrived);
        while (readyRanks.Count < quorum)
        {
            (int rank, long what) = ReceiveMessage();
            if (what == KeepAlive) return;
            if (what == End)
            {
                arrived[0] = -1 - rank;
                return;
            }

            if (what == decidedSteps) readyRanks.Add(rank);
        }

        foreach (int rank in readyRanks) arrived[rank] = 1;
        readyRanks.Clear();
        decidedSteps++;
    }

    private (int Rank, long What) ReceiveMessage()
    {
        long[] message = new long[2];
        CollectiveHandle next = exchangeGroup.RecvAsync<long>(message);
        if (Task.WaitAny([next.AsTask()], Group.Timeout / 4) < 0) SendToCoordinator(KeepAlive);
        next.Wait();
        if (message[1] == End) endedRanks++;
        return ((int)message[0], message[1]);
    }
}
