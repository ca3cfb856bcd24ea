using Skein.Core.Numerics;
using Skein.Training.Adapters;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Fine-tunes a frozen model through small trainable adapters on its linear layers (Hu et al. 2021, "LoRA: Low-rank adaptation of large
/// language models"). Only the adapters, and whatever else is trainable, are sent between ranks and saved in checkpoints; every rank must
/// load the same base model itself.
/// </summary>
/// <remarks>
/// Adapters run in forward hooks, so the model must invoke an adapted layer with <c>call</c>. A trainer refuses by name a layer whose
/// weight is used in any other way, such as through <c>forward</c>.
/// <para>
/// The ranks compare hashes of the base model, and refuse different weights. A checkpoint stores the base's fingerprint, so it resumes only
/// with the same base and alpha. ZeRO 3 still shards the base, and gathers it in each step. A federation's coordinator sends the LoRA
/// settings to its clients.
/// </para>
/// </remarks>
public static class Lora
{
    /// <summary>
    /// Freezes the model and adds the adapters, which leave its output unchanged until they are trained. Call it after loading the weights
    /// and moving the model to its device, and before creating an optimizer or attaching a strategy.
    /// </summary>
    /// <exception cref="ArgumentException">An option is out of range, or a pattern matches nothing. The model is unchanged.</exception>
    /// <exception cref="InvalidOperationException">The model already has adapters.</exception>
    public static void Apply(nn.Module model, LoraOptions? options = null)
    {
        options ??= new LoraOptions();
        if (IsApplied(model)) throw new InvalidOperationException($"the model already has LoRA adapters: call {nameof(Merge)} first");
        options.Validate();
        HashSet<Tensor> trainable = LoraTargets.Trainable(model, options.Trainable);
        Linear[] layers = LoraTargets.Layers(model, options.Targets, trainable);
        foreach (Parameter parameter in model.parameters())
        {
            parameter.requires_grad = trainable.Contains(parameter);
            parameter.grad = null;
        }

        foreach ((int index, Linear layer) in layers.Index()) _ = new LoraAdapter(layer, options, new SplitMix64(options.Seed, index));
        TokenAdapter.Attach(model, options.TrainableTokens);
        options.Initialize?.Invoke(model);
    }

    /// <summary>Returns whether the model has adapters.</summary>
    public static bool IsApplied(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        return model.modules().Any(static module => module is LoraAdapter);
    }

    /// <summary>Returns the adapters in parameter order, each with the name of its linear layer.</summary>
    internal static IReadOnlyList<(string Layer, LoraAdapter Adapter)> Adapters(nn.Module model) =>
        [.. ByPrefix(model).Select(static entry => (entry.Prefix.TrimEnd('.'), entry.Adapter))];

    /// <summary>
    /// Selects what fine-tuning changes: the adapters, the other trainable parameters and the buffers. Save it with
    /// <c>SafeTensors.Write</c>, and load it with <c>SafeTensors.Load(path, model, strict: false)</c> after the same <see cref="Apply"/>.
    /// </summary>
    /// <param name="model">The model with adapters.</param>
    /// <param name="state">The model's <c>Strategy.FullState</c> if it is sharded; null reads the model itself.</param>
    public static IEnumerable<(string Name, Tensor Value)> AdapterState(
        nn.Module model, IEnumerable<(string Name, Tensor Value)>? state = null)
    {
        IReadOnlySet<string> frozen = BaseNames(model);
        return (state ?? StateOf(model)).Where(entry => !frozen.Contains(entry.Name));
    }

    /// <summary>
    /// Enumerates the state of the model without adapters that computes the same function: adapted weights are merged, and everything else
    /// passes through. The model is unchanged. Each tensor is valid only until the next one is requested.
    /// </summary>
    /// <inheritdoc cref="AdapterState" path="/param"/>
    public static IEnumerable<(string Name, Tensor Value)> MergedState(
        nn.Module model, IEnumerable<(string Name, Tensor Value)>? state = null) =>
        TokenAdapter.Merging(model, Merging(ByPrefix(model), state ?? StateOf(model)));

    /// <summary>
    /// Adds each adapter to its layer's weight and removes it, like peft's <c>merge_and_unload</c>. The parameters stay frozen. For a model
    /// that is attached to a strategy, use <see cref="MergedState"/>.
    /// </summary>
    /// <exception cref="InvalidOperationException">The model is sharded, so this process lacks a weight.</exception>
    public static void Merge(nn.Module model)
    {
        IReadOnlyList<(string Layer, LoraAdapter Adapter)> adapters = Adapters(model);
        ParameterData.CheckPresent(model);
        if (adapters.FirstOrDefault(static entry => entry.Adapter.Weight.numel() == 0).Layer is { } absent)
        {
            throw new InvalidOperationException(
                $"the layer '{absent}' is on another pipeline stage: use {nameof(MergedState)}(model, strategy.FullState(model))");
        }

        using var noGradient = no_grad();
        foreach ((_, LoraAdapter adapter) in adapters)
        {
            using (Tensor merged = adapter.Merged(adapter.Weight, adapter.A, adapter.B)) adapter.Weight.copy_(merged);
            adapter.Remove();
        }

        TokenAdapter.Merge(model);
    }

    /// <summary>Returns the names of the frozen base model's parameters; none for a model without adapters.</summary>
    internal static IReadOnlySet<string> BaseNames(nn.Module model)
    {
        var adapted = new HashSet<Tensor>(
            ByPrefix(model).SelectMany(static entry => entry.Adapter.parameters()), ModelParameters.Identity);
        adapted.UnionWith(TokenAdapter.Of(model).Select(static entry => entry.Adapter.Delta));
        return model.named_parameters()
            .Where(entry => adapted.Count > 0 && !entry.parameter.requires_grad && !adapted.Contains(entry.parameter))
            .Select(static entry => entry.name).ToHashSet();
    }

    /// <summary>Throws if the model has adapters.</summary>
    /// <exception cref="NotSupportedException">It has; names the first adapted layer.</exception>
    internal static void Refuse(nn.Module model, string strategy)
    {
        if (Adapters(model) is not [(string layer, _), ..]) return;
        throw new NotSupportedException(
            $"{strategy} does not support LoRA, and the layer '{layer}' has an adapter: use data parallelism, ZeRO or a pipeline");
    }

    // A layer that is shared under several names has the first one in parameter order, which is not the order of named_modules.
    private static (string Prefix, LoraAdapter Adapter)[] ByPrefix(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        Dictionary<Tensor, LoraAdapter> byParameter = model.modules().OfType<LoraAdapter>().Distinct()
            .ToDictionary(static adapter => (Tensor)adapter.A, ModelParameters.Identity);
        return byParameter.Count == 0 ? [] :
        [
            .. model.named_parameters().Where(entry => byParameter.ContainsKey(entry.parameter))
                .Select(entry => (entry.name[..^$"{LoraAdapter.Child}.A".Length], byParameter[entry.parameter])),
        ];
    }

    private static IEnumerable<(string Name, Tensor Value)> StateOf(nn.Module model) =>
        model.named_parameters().Select(static entry => (entry.name, (Tensor)entry.parameter)).Concat(model.named_buffers());

    private static IEnumerable<(string Name, Tensor Value)> Merging(
        (string Prefix, LoraAdapter Adapter)[] adapters, IEnumerable<(string Name, Tensor Value)> state)
    {
        var groups = new Dictionary<string, (string[] Names, LoraAdapter Adapter)>();
        foreach ((string prefix, LoraAdapter adapter) in adapters)
        {
            string[] names = [$"{prefix}weight", $"{prefix}{LoraAdapter.Child}.A", $"{prefix}{LoraAdapter.Child}.B"];
            foreach (string name in names.Append($"{prefix}bias")) groups[name] = (names, adapter);
        }

        // A layer's tensors are adjacent. They are copied, since each is valid only until the next, and leave in their original order.
        var held = new OrderedDictionary<string, Tensor>();
        foreach ((string name, Tensor value) in state)
        {
            if (!groups.TryGetValue(name, out (string[] Names, LoraAdapter Adapter) group))
            {
                yield return (name, value);
                continue;
            }

            using (Tensor detached = value.detach()) held[name] = detached.clone().DetachFromDisposeScope();
            if (!group.Names.All(held.ContainsKey)) continue;
            using Tensor merged = group.Adapter.Merged(held[group.Names[0]], held[group.Names[1]], held[group.Names[2]])
                .DetachFromDisposeScope();
            yield return (group.Names[0], merged);
            foreach ((string other, Tensor copy) in held)
            {
                if (!group.Names.Contains(other)) yield return (other, copy);
                copy.Dispose();
            }

            held.Clear();
        }

        if (held.Count > 0) throw new ArgumentException($"the state has '{held.GetAt(0).Key}' but lacks its adapter", nameof(state));
    }
}
