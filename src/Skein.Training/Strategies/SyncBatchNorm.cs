using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Batch normalization with statistics computed over all ranks, like PyTorch's <c>SyncBatchNorm</c>. With data-parallel strategies, its
/// forward and backward passes match a single process on the global batch. Each pass makes one all-reduce of two sums per channel.
/// Parameter and buffer names are those of <c>BatchNorm</c>.
/// </summary>
/// <remarks>
/// Every rank must call it the same number of times per step. A <see cref="Trainer"/> sees to that; in a custom training loop, a rank
/// without samples passes an empty batch. In evaluation mode, and for a global batch with one value per channel, it uses the running
/// statistics. In evaluation mode it does not communicate. Not thread-safe.
/// <para>
/// <c>Convert</c> takes a process group or, except in a <c>StrategyCheck</c>, the strategy. Parameter servers do not support this layer.
/// </para>
/// </remarks>
public sealed class SyncBatchNorm : nn.Module<Tensor, Tensor>, IRunsInBackward
{
    private readonly GlobalBatchNorm normalizer;
    // The replaced layer, kept alive because its finalizer would free the tensors below. It is in an array so that TorchSharp does not
    // register it as a submodule.
    private readonly BatchNorm[] replaced;
    private readonly double epsilon;
    private readonly Parameter? weight;
    private readonly Parameter? bias;
    private readonly Tensor? running_mean;
    private readonly Tensor? running_var;
    private readonly Tensor? num_batches_tracked;
    private double? momentum;

    /// <summary>Creates a replacement for <paramref name="norm"/> that uses its parameters and buffers.</summary>
    /// <param name="group">
    /// The ranks that share the batch. Prefer a dedicated group (<c>SplitAsync</c>), so that its collectives never interleave with the
    /// strategy's.
    /// </param>
    /// <param name="norm">A <c>BatchNorm1d</c>, <c>2d</c> or <c>3d</c>.</param>
    public SyncBatchNorm(ProcessGroup group, BatchNorm norm)
        : base(nameof(SyncBatchNorm))
    {
        ArgumentNullException.ThrowIfNull(group);
        ArgumentNullException.ThrowIfNull(norm);
        normalizer = new GlobalBatchNorm(group);
        replaced = [norm];
        (epsilon, momentum) = (norm.eps, norm.momentum);
        (weight, bias) = (norm.weight, norm.bias);
        (running_mean, running_var, num_batches_tracked) = (norm.running_mean, norm.running_var, norm.num_batches_tracked);
        if (weight is not null) register_parameter(nameof(weight), weight);
        if (bias is not null) register_parameter(nameof(bias), bias);
        if (running_mean is not null) register_buffer(nameof(running_mean), running_mean);
        if (running_var is not null) register_buffer(nameof(running_var), running_var);
        if (num_batches_tracked is not null) register_buffer(nameof(num_batches_tracked), num_batches_tracked);
        train(norm.training);
    }

    BackwardFailure IRunsInBackward.Failure => normalizer.Failure;

    /// <summary>
    /// Replaces every <c>BatchNorm</c> in a model with a <see cref="SyncBatchNorm"/>. Call it before attaching a strategy or creating an
    /// optimizer. A layer that cannot be replaced, such as a field of type <c>BatchNorm2d</c>, stays and is synchronized through hooks,
    /// so the model must run it with <c>call</c>.
    /// </summary>
    public static void Convert(nn.Module model, ProcessGroup group)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(group);
        GlobalBatchNorm? hookNormalizer = null;
        foreach ((string name, nn.Module module) in ModuleTree.Named(model).ToArray())
        {
            if (module is not BatchNorm norm) continue;
            if (ModuleTree.CanReplace(model, name)) ModuleTree.Replace(model, name, new SyncBatchNorm(group, norm));
            else BatchNormHooks.Install(norm).Normalizer = hookNormalizer ??= new GlobalBatchNorm(group);
        }
    }

    /// <inheritdoc cref="Convert(nn.Module, ProcessGroup)"/>
    /// <param name="model">The model.</param>
    /// <param name="strategy">The strategy that will train the model; statistics are synchronized across its ranks.</param>
    public static void Convert(nn.Module model, GroupStrategy strategy)
    {
        ArgumentNullException.ThrowIfNull(strategy);
        Convert(model, strategy.Others.Groups.Single());
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input) => normalizer.Normalize(
        new BatchNormValues(weight, bias, running_mean, running_var, num_batches_tracked, epsilon, momentum), input, training);

    /// <summary>Like <see cref="BatchNormView.Find"/>, but also for a layer of this class.</summary>
    internal static BatchNormView? FindStatistics(nn.Module module)
    {
        if (module is not SyncBatchNorm { running_mean: { } mean } layer) return BatchNormView.Find(module);
        return new(layer, mean, layer.running_var!, layer.num_batches_tracked, layer.epsilon)
        {
            Momentum = layer.momentum,
            SetMomentum = value => layer.momentum = value,
            IsSynchronized = true,
        };
    }

    /// <summary>Returns whether any batch norm layer of a model is synchronized.</summary>
    internal static bool IsIn(nn.Module model) =>
        ModuleTree.Named(model).Any(static entry => entry.Module is SyncBatchNorm || BatchNormHooks.NormalizerOf(entry.Module) is not null);

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            normalizer.Dispose();
            replaced[0].Dispose();
        }

        base.Dispose(disposing);
    }
}
