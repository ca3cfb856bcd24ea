using System.Runtime.CompilerServices;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Computes the output of batch norm layers in their place.</summary>
internal interface IBatchNormalizer : IRunsInBackward
{
    /// <summary>Normalizes a batch with the layer's parameters and, in training mode, updates its running statistics.</summary>
    Tensor Normalize(BatchNorm norm, Tensor input);
}

/// <summary>
/// The hooks on one of TorchSharp's batch norm layers, which stay for its lifetime. A training batch with one value per channel has no
/// variance, and LibTorch would make <c>running_var</c> NaN, so the hooks normalize it by the running statistics. They also synchronize a
/// layer that no other module can replace, because TorchSharp's types are sealed.
/// </summary>
internal sealed class BatchNormHooks
{
    private static readonly ConditionalWeakTable<BatchNorm, BatchNormHooks> OfLayers = [];

    private readonly BatchNorm norm;
    private bool isSuspended;
    private bool isChecked;
    private double? trackedBefore;

    private BatchNormHooks(BatchNorm norm)
    {
        this.norm = norm;
        norm.register_forward_pre_hook((_, input) => Before(input));
        norm.register_forward_hook((_, input, output) => After(input, output));
    }

    /// <summary>Computes the layer's output from the statistics of all ranks; null if the layer is not synchronized.</summary>
    public IBatchNormalizer? Normalizer { get; set; }

    /// <summary>Returns a layer's hooks, which the first call registers.</summary>
    public static BatchNormHooks Install(BatchNorm norm) => OfLayers.GetValue(norm, static layer => new BatchNormHooks(layer));

    /// <summary>Hooks all batch norm layers of a model, and returns the synchronized ones.</summary>
    public static (string Name, BatchNormHooks Hooks)[] InstallAll(nn.Module model)
    {
        var synchronized = new List<(string, BatchNormHooks)>();
        foreach ((string name, nn.Module module) in ModuleTree.Named(model).Append(("", model)))
        {
            if (module is BatchNorm norm && Install(norm) is { Normalizer: not null } hooks) synchronized.Add((name, hooks));
        }

        return [.. synchronized];
    }

    /// <summary>Gives a model's layers a normalizer. Returns the action that undoes this; null if no layer has changed.</summary>
    /// <param name="model">The model.</param>
    /// <param name="normalizer">The normalizer.</param>
    /// <param name="skipsUnhooked">
    /// Whether to leave out a layer that is synchronized already, or that the model has so far run without its hooks.
    /// </param>
    public static Action? Synchronize(nn.Module model, IBatchNormalizer normalizer, bool skipsUnhooked)
    {
        Action? undo = null;
        foreach ((string name, nn.Module module) in ModuleTree.Named(model).ToArray())
        {
            if (module is not BatchNorm norm) continue;
            BatchNormHooks hooks = Install(norm);
            if (skipsUnhooked && hooks.Normalizer is not null) continue;
            Action? restoreField = ModuleTree.SubstituteField(model, name, () => new HookedCall(norm));
            if (skipsUnhooked && restoreField is null && !hooks.isChecked) continue;
            hooks.Normalizer = normalizer;
            undo += restoreField;
            undo += () => hooks.Normalizer = null;
        }

        return undo;
    }

    /// <summary>Returns the normalizer of a module that is synchronized through its hooks; otherwise null.</summary>
    public static IBatchNormalizer? NormalizerOf(nn.Module module) =>
        module is BatchNorm norm && OfLayers.TryGetValue(norm, out BatchNormHooks? hooks) ? hooks.Normalizer : null;

    /// <summary>Checks, between the first two steps, that a synchronized layer does not run without its hooks.</summary>
    /// <exception cref="InvalidOperationException">The layer has counted a batch that the hooks have not seen.</exception>
    public void CheckCalled(string name)
    {
        // The buffers of another pipeline stage are empty.
        if (isChecked || norm.num_batches_tracked is not { NumberOfElements: 1 } counter) return;
        double tracked = counter.ReadNumber();
        if (tracked > trackedBefore)
        {
            throw new InvalidOperationException(
                $"the batch norm layer '{name}' is run with forward(), which skips its synchronization: run it with call(), or declare its "
                + "field as nn.Module<Tensor, Tensor>");
        }

        isChecked = trackedBefore is not null;
        trackedBefore = tracked;
    }

    private Tensor Before(Tensor input)
    {
        isChecked = true;
        bool hasNoVariance = norm.track_running_stats && input.numel() == norm.num_features;
        isSuspended = (hasNoVariance || Normalizer is not null) && norm.training;
        if (isSuspended) norm.eval();
        return input;
    }

    private Tensor After(Tensor input, Tensor output)
    {
        if (isSuspended) norm.train();
        bool usesRunningStatistics = !isSuspended && norm.track_running_stats;
        if (Normalizer is null || usesRunningStatistics) return output;
        output.Dispose();
        return Normalizer.Normalize(norm, input);
    }

    /// <summary>
    /// Replaces a layer in its parent's field, so that the layer's hooks run even if the parent calls <c>forward</c> directly.
    /// </summary>
    private sealed class HookedCall(BatchNorm norm) : nn.Module<Tensor, Tensor>(nameof(BatchNorm))
    {
        public override bool training => norm.training;

        public override Tensor forward(Tensor input) => norm.call(input);

        public override void train(bool train = true) => norm.train(train);

        public override IEnumerable<(string name, Parameter parameter)> named_parameters(bool recurse = true) =>
            norm.named_parameters(recurse);

        // The parent module disposes the layer.
        protected override void Dispose(bool disposing) => base.Dispose(disposing: false);
    }
}
