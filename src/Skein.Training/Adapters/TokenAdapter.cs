using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Adapters;

/// <summary>
/// Makes some rows of a frozen output projection trainable, and of the embedding that is tied to it: peft's <c>trainable_token_indices</c>.
/// It is each such layer's child module <c>token_rows</c>, and its parameter is the rows' difference from the layer's weight.
/// </summary>
internal sealed class TokenAdapter : nn.Module
{
    private const string Child = "token_rows";
    private const string Suffix = $".{Child}.{nameof(Delta)}";

    private readonly nn.Module<Tensor, Tensor> layer;
    private readonly long[] tokens;
    private readonly bool isWidened;
    private readonly Action unhook;

    private TokenAdapter(nn.Module<Tensor, Tensor> layer, long[] tokens, Parameter delta, bool isWidened)
        : base(nameof(TokenAdapter))
    {
        (this.layer, this.tokens, this.isWidened) = (layer, tokens, isWidened);
        register_parameter(nameof(Delta), Delta = delta);
        layer.register_module(Child, this);
        unhook = layer.register_forward_hook((_, input, output) => AfterLayer(input, output)).remove;
    }

    /// <summary>The indices of the rows.</summary>
    public IReadOnlyList<long> Tokens => tokens;

    /// <summary>[tokens, width]. Float32 for a half-precision layer too.</summary>
    public Parameter Delta { get; }

    /// <summary>Returns a model's adapters, each with the name of its layer.</summary>
    public static IEnumerable<(string Layer, TokenAdapter Adapter)> Of(nn.Module model)
    {
        return model.named_modules().Where(static entry => entry.module is TokenAdapter)
            .Select(static entry => (entry.name[..^(Child.Length + 1)], (TokenAdapter)entry.module));
    }

    /// <summary>Adapts a model's last linear layer, unless that is trained in another way.</summary>
    internal static void Attach(nn.Module model, IReadOnlyList<int> tokens)
    {
        if (tokens.Count == 0) return;
        Linear projection = ModuleTree.OfType<Linear>(model).Last();
        Parameter weight = projection.weight;
        if (weight.requires_grad || Lora.IsApplied(projection)) return;
        Device device = weight.device_type == DeviceType.META ? CPU : weight.device;
        using Tensor zero = zeros([tokens.Count, weight.shape[1]], weight.dtype == ScalarType.Float64 ? float64 : float32, device);
        var delta = (Parameter)new Parameter(zero.clone()).DetachFromDisposeScope();
        // A model with narrow matrices and wide norms computes in float32, so the embedding must not round the rows.
        bool isWidened = model.parameters().Any(other => !other.requires_grad && other.ElementSize > weight.ElementSize);
        foreach (nn.Module<Tensor, Tensor> owner in ModuleTree.OfType<nn.Module<Tensor, Tensor>>(model)
            .Where(module => module.parameters(recurse: false).Contains<Tensor>(weight, ModelParameters.Identity)).ToArray())
        {
            _ = new TokenAdapter(owner, [.. tokens.Select(static token => (long)token)], delta, isWidened);
        }
    }

    /// <summary>Enumerates a model's state with the rows merged into their weights. Each tensor is valid only until the next.</summary>
    internal static IEnumerable<(string Name, Tensor Value)> Merging(nn.Module model, IEnumerable<(string Name, Tensor Value)> state)
    {
        Dictionary<string, TokenAdapter> byWeight = Of(model).ToDictionary(static one => $"{one.Layer}.weight", static one => one.Adapter);
        string? heldName = null;
        Tensor? held = null;
        foreach ((string name, Tensor value) in state)
        {
            if (byWeight.ContainsKey(name))
            {
                using Tensor detached = value.detach();
                (heldName, held) = (name, detached.clone().DetachFromDisposeScope());
            }
            else if (held is not null && name.EndsWith(Suffix, StringComparison.Ordinal))
            {
                using Tensor merged = held;
                held = null;
                byWeight[heldName!].AddTo(merged, value);
                yield return (heldName!, merged);
            }
            else yield return (name, value);
        }

        if (held is not null) throw new ArgumentException($"the state has '{heldName}' but lacks its trainable rows", nameof(state));
    }

    /// <summary>Adds a model's rows to their weights, and removes the adapters.</summary>
    internal static void Merge(nn.Module model)
    {
        TokenAdapter[] adapters = [.. Of(model).Select(static entry => entry.Adapter)];
        if (adapters is [var first, ..]) first.AddTo(first.layer.parameters(recurse: false).First(), first.Delta);
        foreach (TokenAdapter adapter in adapters)
        {
            adapter.unhook();
            adapter.layer.register_module(Child, null!);
        }

        foreach (TokenAdapter adapter in adapters) adapter.Dispose();
    }

    /// <summary>Does nothing: the default would register the adapted layer as a child of its own adapter.</summary>
    protected override void RegisterComponents() { }

    private void AddTo(Tensor weight, Tensor delta)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        weight.index_add_(0, tensor(tokens, device: weight.device), delta.to(weight.dtype, weight.device), 1);
    }

    private Tensor AfterLayer(Tensor input, Tensor output)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor ids = PinnedMemory.Upload(tensor(tokens), output.device);
        Tensor rows = isWidened ? Delta : LoraAdapter.ForProduct(Delta, output);
        Tensor result = layer is Linear
            ? output.index_add(output.dim() - 1, ids, nn.functional.linear(input.to(rows.dtype), rows).to(output.dtype), 1)
            : output + nn.functional.linear(input.unsqueeze(-1).eq(ids).to(rows.dtype), rows.t())
                .to(isWidened ? Delta.dtype : output.dtype);
        return result.MoveToOuterDisposeScope();
    }
}
