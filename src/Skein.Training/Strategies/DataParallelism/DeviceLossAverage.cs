using System.Diagnostics;
using Skein.Training.Backends;
using Skein.Training.LibTorch.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// Averages a step's loss through NCCL. The host then need not wait for the backward pass before it sends the last buckets, and reads the
/// loss in the wait that precedes the update anyway.
/// </summary>
/// <param name="batch">The step's batch, whose passes have left their losses unread.</param>
/// <param name="addWait">Receives the time spent waiting for other ranks.</param>
internal sealed class DeviceLossAverage(StepBatch batch, Action<TimeSpan> addWait) : IDisposable
{
    private Download? average;

    /// <summary>The ranks' mean of those losses. Valid after <see cref="Wait"/>.</summary>
    public float Value { get; private set; }

    /// <summary>Enqueues the all-reduce. Collective.</summary>
    public void Start(ProcessGroup group, Device gpu)
    {
        using Tensor sum = batch.Losses.SumOnDevice(gpu);
        TensorBackend.Of(group, gpu).Run(TensorCall.AllReduce(sum, ReduceOperation.Average));
        average = new Download(sum);
    }

    /// <summary>Reads this rank's losses and then the mean. Balancing and diagnosis need to know which part of the wait is whose.</summary>
    public void Wait()
    {
        long start = Stopwatch.GetTimestamp();
        batch.Losses.Read();
        batch.Clock?.Reassign(Stopwatch.GetElapsedTime(start), StepPhase.Backward);
        using var timer = new CommunicationTimer(addWait);
        Value = (float)average!.Read()[0];
    }

    public void Dispose() => average?.Dispose();
}
