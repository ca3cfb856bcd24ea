using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Tells during a backward pass which buckets are complete. Once it comes to the input of a module
/// (<see cref="BackwardNotice"/>), so it has to everything created after that in the forward pass, gradients of parameters included.
/// </summary>
/// <remarks>
/// That holds because the autograd engine runs, of all nodes that are ready, first those that accumulate parameters'
/// gradients, then the one created last, and no node waits for one that was created before it. So it is enough to
/// number the calls of modules: a parameter is complete once every call of every module that owns it lies at or
/// behind the call whose identity has just run. What is not known to be complete waits for the end of the pass:
/// parameters of modules that were not called through <c>call</c>, or that do not map one tensor to one tensor.
/// </remarks>
internal sealed class BackwardObserver : IDisposable
{
    private const int NotCalled = -1;
    private const int Untracked = int.MinValue;

    private readonly IReadOnlyList<IReadOnlyList<NamedParameter>> buckets;
    private readonly Action<int> onCallReached;
    private readonly int[] firstCall;
    private readonly int[][] owners;
    private readonly EarlierGradients earlierGradients = new();
    private Action? unhook;
    private int calls;
    private int forwardPassId;

    /// <param name="model">The model to observe.</param>
    /// <param name="buckets">The parameters of each bucket, which complete roughly in this order.</param>
    /// <param name="onCallReached">Called in the backward pass with the number of a call; must not throw.</param>
    public BackwardObserver(nn.Module model, IReadOnlyList<IReadOnlyList<NamedParameter>> buckets, Action<int> onCallReached)
    {
        this.buckets = buckets;
        this.onCallReached = onCallReached;
        nn.Module[] modules = [.. ModuleTree.All(model)];
        firstCall = new int[modules.Length];
        ILookup<Tensor, int> ownersOf = modules
            .SelectMany(static (module, index) => module.named_parameters(recurse: false).Select(entry => (entry.parameter, index)))
            .ToLookup(static entry => entry.parameter, static entry => entry.index, ModelParameters.Identity);
        owners = [.. buckets.Select(bucket => bucket.SelectMany(entry => ownersOf[entry.Parameter]).Distinct().ToArray())];
        HashSet<int> tracked = [.. owners.SelectMany(static list => list)];
        // The module whose backward comes last in a bucket; the last bucket is sent after the pass in any case.
        HashSet<int> boundaries = [.. buckets.SkipLast(1).SelectMany(bucket => ownersOf[bucket[^1].Parameter])];
        // A module with children may change its input in place, which the identity's output does not allow.
        foreach (int index in tracked) Hook(modules[index], index, boundaries.Contains(index) && !modules[index].children().Any());
        Reset();
    }

    /// <summary>Starts a new forward pass: earlier calls, and backward passes through them, count no more.</summary>
    public void Reset()
    {
        calls = 0;
        forwardPassId++;
        for (int i = 0; i < firstCall.Length; i++)
        {
            if (firstCall[i] != Untracked) firstCall[i] = NotCalled;
        }
    }

    /// <summary>
    /// Call it between a step's last forward and backward pass. Otherwise <see cref="IsComplete"/> takes the gradient of an earlier
    /// micro-batch for that pass's, and the caller must expect a late part. <see cref="RestoreEarlierGradients()"/> ends it.
    /// </summary>
    public void SetEarlierGradientsAside()
    {
        // Buckets that cannot complete during the pass keep accumulating in place, which takes less memory.
        for (int bucket = 0; bucket < buckets.Count - 1 && AreOwnersPassed(bucket, call: 0); bucket++)
        {
            foreach (NamedParameter entry in buckets[bucket]) earlierGradients.SetAside(entry.Parameter);
        }
    }

    /// <summary>Gives a complete bucket the sums of all micro-batches.</summary>
    public void RestoreEarlierGradients(int bucket)
    {
        foreach (NamedParameter entry in buckets[bucket]) earlierGradients.AddBack(entry.Parameter);
    }

    /// <summary>Gives all remaining buckets their sums, after the pass.</summary>
    public void RestoreEarlierGradients() => earlierGradients.AddAllBack();

    /// <summary>
    /// Tells whether every gradient of bucket <paramref name="bucket"/> is there once the backward pass has reached
    /// <paramref name="call"/>.
    /// </summary>
    public bool IsComplete(int bucket, int call)
    {
        if (!AreOwnersPassed(bucket, call)) return false;

        // A parameter that was also used before its module's call gets its whole gradient later.
        foreach (NamedParameter entry in buckets[bucket])
        {
            using Tensor? gradient = entry.Parameter.grad;
            if (gradient is null) return false;
        }

        return owners[bucket].Length > 0;
    }

    public void Dispose() => unhook?.Invoke();

    private bool AreOwnersPassed(int bucket, int call)
    {
        foreach (int owner in owners[bucket])
        {
            if (firstCall[owner] < call) return false;
        }

        return true;
    }

    private void Hook(nn.Module module, int index, bool boundary)
    {
        if (module is not nn.Module<Tensor, Tensor> mapping)
        {
            firstCall[index] = Untracked;
            return;
        }

        unhook += mapping.register_forward_pre_hook((_, input) => RecordCall(index, boundary, input)).remove;
    }

    private Tensor RecordCall(int index, bool boundary, Tensor input)
    {
        if (!is_grad_enabled()) return input;
        int call = calls++;
        if (firstCall[index] == NotCalled) firstCall[index] = call;
        if (!boundary || !input.requires_grad) return input;
        int current = forwardPassId;
        return BackwardNotice.At(input, () =>
        {
            // A pass that records a graph, as for a gradient penalty, is followed by the one that completes the gradients.
            if (current == forwardPassId && !is_grad_enabled() && !DifferentiableCollectives.AwaitsBackward) onCallReached(call);
        });
    }
}
