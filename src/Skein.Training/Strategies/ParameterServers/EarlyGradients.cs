using Skein.ParameterServer.Client;
using Skein.Training.Strategies.DataParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Overlaps the push of gradients with the backward pass, like the buckets of PyTorch's DDP. A complete bucket is sent to the parameter
/// servers while earlier layers are still computing. The last bucket, and so all of a small model, goes with the step's ordinary push.
/// </summary>
internal sealed class EarlyGradients : IDisposable
{
    private const int BucketBytes = 256 << 10;

    private readonly ParameterServerClient client;
    private readonly IReadOnlyList<IReadOnlyList<NamedParameter>> buckets;
    private readonly Dictionary<string, int> parameterIndices;
    private readonly BackwardObserver? observer;
    private readonly TaskScheduler inOrder = new ConcurrentExclusiveSchedulerPair().ExclusiveScheduler;
    private readonly List<Task> sends = [];

    // The gradients that are being sent. They are removed from their parameters until End.
    private readonly List<(NamedParameter Entry, Tensor Gradient, Tensor HostCopy)> detached = [];
    private bool isLastBackward;
    private int nextBucket;
    private Exception? failure;

    /// <param name="model">The model to observe.</param>
    /// <param name="held">The parameters that the servers hold, in the client's order.</param>
    /// <param name="client">
    /// The connection to the servers. Nothing else may use it between <see cref="Begin"/> and <see cref="End"/>.
    /// </param>
    public EarlyGradients(nn.Module model, HeldParameters held, ParameterServerClient client)
    {
        this.client = client;
        parameterIndices = held.All.Index().ToDictionary(static entry => entry.Item.Name, static entry => entry.Index);
        var options = new DataParallelOptions { BucketBytes = BucketBytes };
        buckets = BucketPlan.Refine(BucketPlan.Of(model, options, smallFirst: false), ranks: 2);
        if (buckets.Count > 1) observer = new BackwardObserver(model, buckets, SendCompleteBuckets);
    }

    /// <summary>Enables sending. Call it before the step's last backward pass, which completes the gradients.</summary>
    public void Begin() => isLastBackward = true;

    /// <summary>Waits for all sends, and restores the parameters' gradients.</summary>
    /// <returns>The indices of the parameters whose complete gradients the servers already have.</returns>
    public IReadOnlySet<int> End()
    {
        Task[] all = [.. sends];
        isLastBackward = false;
        nextBucket = 0;
        sends.Clear();
        observer?.Reset();
        Task.WaitAll(all);
        if (failure is not null)
        {
            throw new InvalidOperationException($"could not send gradients to the parameter servers: {failure.Message}", failure);
        }

        var sent = new HashSet<int>();
        using var noGradient = no_grad();
        foreach (((string name, Parameter parameter), Tensor gradient, Tensor hostCopy) in detached)
        {
            using (hostCopy)
            using (gradient)
            using (Tensor? lateGradient = parameter.grad)
            {
                // A parameter that is also used outside its module can get more gradient after it was sent. The push then sends the sum.
                if (lateGradient is null) sent.Add(parameterIndices[name]);
                else gradient.add_(lateGradient);
                parameter.grad = gradient;
            }
        }

        detached.Clear();
        return sent;
    }

    public void Dispose() => observer?.Dispose();

    // Runs inside the backward pass, where an exception would end the process. So End throws the error instead.
    private void SendCompleteBuckets(int call)
    {
        if (!isLastBackward || failure is not null) return;
        try
        {
            while (nextBucket < buckets.Count - 1 && observer!.IsComplete(nextBucket, call)) Send(buckets[nextBucket++]);
        }
        catch (Exception error)
        {
            failure = error;
        }
    }

    /// <summary>Removes a bucket's gradients from their parameters, and starts to push them in the background.</summary>
    private void Send(IReadOnlyList<NamedParameter> bucket)
    {
        var gradients = new Dictionary<int, ParameterMemory>();
        foreach (NamedParameter entry in bucket)
        {
            Tensor? gradient = entry.Parameter.grad;
            if (gradient is null || gradient.is_sparse || !gradient.is_contiguous())
            {
                gradient?.Dispose();
                continue;
            }

            // Any gradient that arrives later then appears as a new tensor, which End detects.
            entry.Parameter.grad = null;
            // A view of the same memory, unless the gradient is in half precision or on an accelerator.
            using Tensor asFloat32 = gradient.to(float32);
            Tensor hostCopy = HostStaging.ToHost(asFloat32).DetachFromDisposeScope();
            detached.Add((entry, gradient.DetachFromDisposeScope(), hostCopy));
            gradients.Add(parameterIndices[entry.Name], new ParameterMemory(HostStaging.Address(hostCopy), hostCopy.numel()));
        }

        sends.Add(Task.Factory.StartNew(() => client.PushAhead(gradients), CancellationToken.None, TaskCreationOptions.None, inOrder));
    }
}
