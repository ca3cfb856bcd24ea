using Skein.Training.Backends;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>The bfloat16 buffer in which the gradients of a float32 <see cref="GradientBucket"/> cross a network.</summary>
internal sealed class RoundedGradients : IDisposable
{
    private readonly TensorBackend backend;
    private readonly Tensor destination;
    private ITransfer? pending;

    /// <param name="backend">Runs the all-reduce.</param>
    /// <param name="destination">The bucket's flat float32 gradients, which receive the average.</param>
    /// <param name="tailLength">The number of further values that travel behind the gradients.</param>
    public RoundedGradients(TensorBackend backend, Tensor destination, int tailLength)
    {
        this.backend = backend;
        this.destination = destination;
        Values = zeros(destination.numel() + tailLength, bfloat16, destination.device).DetachFromDisposeScope();
    }

    /// <summary>The gradients, at the same offsets as in the bucket, and then the tail.</summary>
    public Tensor Values { get; }

    /// <summary>Starts the all-reduce. A gradient's noise far exceeds the rounding of a ring.</summary>
    public void StartAverage() =>
        pending = backend.Start(TensorCall.AllReduce(Values, ReduceOperation.Average) with { ToleratesRounding = true });

    /// <summary>Waits for the all-reduce, and copies the averaged gradients to the bucket.</summary>
    public void Wait()
    {
        pending!.Wait();
        pending = null;
        using Tensor gradients = Values.narrow(0, 0, destination.numel());
        destination.copy_(gradients);
    }

    public void Dispose()
    {
        pending?.Abandon();
        Values.Dispose();
    }
}
