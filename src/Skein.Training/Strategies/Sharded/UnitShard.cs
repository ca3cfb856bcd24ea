using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// This rank's shard of a sharding unit, with its reduce-scattered gradient. The optimizer sees it as one flat parameter, or after
/// <see cref="Split"/> as one piece for each model parameter, like FSDP's <c>use_orig_params</c>. A trained shard is float32, and a frozen
/// one keeps the model's dtype.
/// </summary>
/// <param name="layout">The layout of the unit's flat buffer.</param>
/// <param name="parameters">The unit's parameters.</param>
/// <param name="values">The shard's values, [ShardLength], which are used without a copy.</param>
internal sealed class UnitShard(UnitLayout layout, IReadOnlyList<NamedParameter> parameters, Tensor values) : IDisposable
{
    private IReadOnlyList<ParameterHolder>? pieces;

    // Reused between steps, because allocating it in each of them would fragment the heap.
    private Tensor? gradient;
    private bool isFirstReduction;

    /// <summary>The whole shard as one parameter, [ShardLength].</summary>
    public Parameter Flat { get; } = (Parameter)new Parameter(values).DetachFromDisposeScope();

    /// <summary>Whether the optimizer updates the shard. A frozen shard has no gradient.</summary>
    public bool IsTrained { get; set; }

    /// <summary>Whether the optimizer has a piece for each parameter, after <see cref="Split"/>.</summary>
    public bool IsSplit => pieces is not null;

    /// <summary>Whether gradients have been reduced to the shard since they were last cleared.</summary>
    public bool HasGradient { get; private set; }

    /// <summary>
    /// The tensors that the optimizer updates (the shard or its pieces), each with the parts of model parameters that it holds.
    /// </summary>
    public IReadOnlyList<ParameterHolder> Holders => pieces is null
        ? [new ParameterHolder(Flat, IsTrained, [.. layout.LocalParts.Select(part => PieceOf(part, part.Start))])]
        : [.. pieces.Select(piece => piece with { IsTrained = IsTrained })];

    /// <summary>Converts the shard to float32, in which small updates are not rounded away.</summary>
    public void ConvertToFloat32()
    {
        if (Flat.dtype == float32) return;
        using var scope = NewDisposeScope();
        Tensor converted = Flat.detach().to(float32);
        ParameterData.Exchange([Flat], [converted]);
        foreach ((ParameterHolder piece, UnitPart part) in (pieces ?? []).Zip(layout.LocalParts))
        {
            ParameterData.Exchange([piece.Parameter], [converted.narrow(0, part.Start, part.Count)]);
        }
    }

    /// <summary>Makes the optimizer update one view of the shard for each model parameter, instead of the flat shard.</summary>
    public void Split() => pieces ??=
    [
        .. layout.LocalParts.Select(part =>
        {
            using Tensor flat = Flat.detach();
            var piece = (Parameter)new Parameter(flat.narrow(0, part.Start, part.Count)).DetachFromDisposeScope();
            return new ParameterHolder(piece, IsTrained, [PieceOf(part, 0)]);
        }),
    ];

    /// <summary>
    /// Adds a reduce-scattered chunk to the shard's gradient, at <paramref name="start"/>. The chunks of a reduction come in order, and
    /// cover the shard.
    /// </summary>
    public void AddGradient(Tensor part, long start)
    {
        if (start == 0)
        {
            isFirstReduction = !HasGradient;
            gradient ??= zeros_like(Flat, requires_grad: false).DetachFromDisposeScope();
            HasGradient = true;
        }

        using Tensor destination = gradient!.narrow(0, start, part.numel());
        if (isFirstReduction)
        {
            destination.copy_(part);
            return;
        }

        // An offloaded shard is on the CPU.
        using Tensor? moved = part.device_index == destination.device_index ? null : part.to(destination.device, copy: true);
        destination.add_(moved ?? part);
    }

    /// <summary>Multiplies the gradient, if there is one. No reduction may be under way.</summary>
    public void ScaleGradient(double factor)
    {
        if (HasGradient) gradient!.mul_(factor);
    }

    /// <summary>Clears the gradient of some parameters, given by their indices. No reduction may be under way.</summary>
    public void ClearGradient(int[] cleared)
    {
        HasGradient &= cleared.Length < parameters.Count;
        if (!HasGradient) return;
        foreach (UnitPart part in layout.LocalParts.Where(part => cleared.Contains(part.Parameter)))
        {
            using Tensor values = gradient!.narrow(0, part.Start, part.Count);
            values.zero_();
        }
    }

    /// <summary>Sets the <c>grad</c> of the shard or its pieces to the reduced gradient, for an optimizer step.</summary>
    /// <param name="names">The parameters that the optimizer updates; null for all.</param>
    public void AssignGradients(IReadOnlySet<string>? names)
    {
        if (!HasGradient || !IsTrained) return;
        if (pieces is null)
        {
            if (names is null || parameters.Any(entry => names.Contains(entry.Name))) Flat.grad = gradient;
            return;
        }

        foreach ((ParameterHolder piece, UnitPart part) in pieces.Zip(layout.LocalParts))
        {
            if (names?.Contains(parameters[part.Parameter].Name) == false) continue;
            using Tensor values = gradient!.narrow(0, part.Start, part.Count);
            piece.Parameter.grad = values;
        }
    }

    /// <summary>
    /// Enumerates the parts of the gradient that <see cref="AssignGradients"/> has assigned, each with its model parameter.
    /// </summary>
    public IEnumerable<(Parameter Parameter, Tensor Gradient)> GradientParts()
    {
        if (!HasGradient) yield break;
        foreach ((int index, UnitPart part) in layout.LocalParts.Index())
        {
            using Tensor? assigned = (pieces?[index].Parameter ?? Flat).grad;
            if (assigned is null) continue;
            using Tensor values = gradient!.narrow(0, part.Start, part.Count);
            yield return (parameters[part.Parameter].Parameter, values);
        }
    }

    public void Dispose()
    {
        foreach (ParameterHolder piece in pieces ?? []) piece.Parameter.Dispose();
        Flat.Dispose();
        gradient?.Dispose();
    }

    private ParameterPiece PieceOf(UnitPart part, long offset)
    {
        (string name, Parameter parameter) = parameters[part.Parameter];
        return new ParameterPiece(name, new Placement(TensorSlice.Whole(parameter.shape).Range(part.From, part.Count)), offset);
    }
}
