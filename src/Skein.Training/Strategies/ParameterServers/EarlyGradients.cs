using Skein.ParameterServer;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Sends gradients to the servers while the backward pass computes those of earlier layers. Those of small models go with the push.
/// </summary>
internal sealed class EarlyGradients : IDisposable
{
    private const int PieceBytes = 256 << 10;

    private readonly ParameterServerClient client;
    private readonly IReadOnlyList<IReadOnlyList<NamedParameter>> pieces;
    private readonly Dictionary<string, int> places;
    private readonly BackwardObserver? observer;
    private readonly TaskScheduler inOrder = new ConcurrentExclusiveSchedulerPair().ExclusiveScheduler;
    private readonly List<Task> sending = [];
    private readonly List<(NamedParameter Of, Tensor Gradient, Tensor Sent)> detached = [];
    private bool isLastBackward;
    private int next;
    private Exception? failure;

    /// <param name="model">The model to observe.</param>
    /// <param name="held">Its parameters, in the order in which the client has them.</param>
    /// <param name="client">Nobody else's between <see cref="Begin"/> and <see cref="End"/>.</param>
    public EarlyGradients(nn.Module model, HeldParameters held, ParameterServerClient client)
    {
        this.client = client;
        places = held.All.Index().ToDictionary(static entry => entry.Item.Name, static entry => entry.Index);
        pieces = BucketPlan.Refine(BucketPlan.Of(model, new DataParallelOptions { BucketBytes = PieceBytes }, smallFirst: false), ranks: 2);
        if (pieces.Count > 1) observer = new BackwardObserver(model, pieces, SendComplete);
    }

    /// <summary>The backward pass begins that leaves the step's whole gradients behind.</summary>
    public void Begin() => isLastBackward = true;

    /// <summary>Waits until all is sent, and gives the parameters their gradients back.</summary>
    /// <returns>The places of the parameters whose gradients the servers have.</returns>
    public IReadOnlySet<int> End()
    {
        Task[] all = [.. sending];
        (isLastBackward, next) = (false, 0);
        sending.Clear();
        observer?.Reset();
        Task.WaitAll(all);
        if (failure is not null)
        {
            throw new InvalidOperationException($"could not send gradients to the parameter servers: {failure.Message}", failure);
        }

        var sent = new HashSet<int>();
        using var noGradient = no_grad();
        foreach (((string name, Parameter parameter), Tensor gradient, Tensor wide) in detached)
        {
            using (wide)
            using (gradient)
            using (Tensor? late = parameter.grad)
            {
                // Used outside of its own module, it got another part later, and goes with the push.
                if (late is null) sent.Add(places[name]);
                else gradient.add_(late);
                parameter.grad = gradient;
            }
        }

        detached.Clear();
        return sent;
    }

    public void Dispose() => observer?.Dispose();

    // Runs inside the backward pass, where an exception would end the process: it is kept for the end of the step.
    private void SendComplete(int call)
    {
        if (!isLastBackward || failure is not null) return;
        try
        {
            while (next < pieces.Count - 1 && observer!.IsComplete(next, call)) Send(pieces[next++]);
        }
        catch (Exception error)
        {
            failure = error;
        }
    }

    private void Send(IReadOnlyList<NamedParameter> piece)
    {
        var gradients = new Dictionary<int, ParameterMemory>();
        foreach (NamedParameter entry in piece)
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
            using Tensor single = gradient.to(float32);
            Tensor wide = HostStaging.ToHost(single).DetachFromDisposeScope();
            detached.Add((entry, gradient.DetachFromDisposeScope(), wide));
            gradients.Add(places[entry.Name], new ParameterMemory(HostStaging.Address(wide), wide.numel()));
        }

        sending.Add(Task.Factory.StartNew(() => client.PushAhead(gradients), CancellationToken.None, TaskCreationOptions.None, inOrder));
    }
}
