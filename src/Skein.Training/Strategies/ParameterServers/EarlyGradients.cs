using Skein.ParameterServer;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Sends gradients to the servers while the backward pass computes those of earlier layers. Those of small models go with the push.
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
    private readonly List<(NamedParameter Of, Tensor Gradient, Tensor Sent)> detached = [];
    private bool isLastBackward;
    private int nextBucket;
    private Exception? failure;

    /// <param name="model">The model to observe.</param>
    /// <param name="held">Its parameters, in the order in which the client has them.</param>
    /// <param name="client">Nobody else's between <see cref="Begin"/> and <see cref="End"/>.</param>
    public EarlyGradients(nn.Module model, HeldParameters held, ParameterServerClient client)
    {
        this.client = client;
        parameterIndices = held.All.Index().ToDictionary(static entry => entry.Item.Name, static entry => entry.Index);
        buckets = BucketPlan.Refine(BucketPlan.Of(model, new DataParallelOptions { BucketBytes = BucketBytes }, smallFirst: false), ranks: 2);
        if (buckets.Count > 1) observer = new BackwardObserver(model, buckets, SendCompleteBuckets);
    }

    /// <summary>The backward pass begins that leaves the step's whole gradients behind.</summary>
    public void Begin() => isLastBackward = true;

    /// <summary>Waits until all is sent, and gives the parameters their gradients back.</summary>
    /// <returns>The places of the parameters whose gradients the servers have.</returns>
    public IReadOnlySet<int> End()
    {
        Task[] all = [.. sends];
        (isLastBackward, nextBucket) = (false, 0);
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
                // Used outside of its own module, it got another part later, and goes with the push.
                if (lateGradient is null) sent.Add(parameterIndices[name]);
                else gradient.add_(lateGradient);
                parameter.grad = gradient;
            }
        }

        detached.Clear();
        return sent;
    }

    public void Dispose() => observer?.Dispose();

    // Runs inside the backward pass, where an exception would end the process: it is kept for the end of the step.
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

            // So that a later part can be told from it.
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
