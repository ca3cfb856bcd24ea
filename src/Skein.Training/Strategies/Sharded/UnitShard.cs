using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// This rank's shard of a unit, as the optimizer has it: one parameter or a piece for each of the model's, with the gradient that the ranks
/// have reduced to it. It keeps the model's precision until it is trained.
/// </summary>
/// <param name="layout">Of the unit.</param>
/// <param name="parameters">The unit's.</param>
/// <param name="values">The shard's, which stay where they are.</param>
internal sealed class UnitShard(UnitLayout layout, IReadOnlyList<NamedParameter> parameters, Tensor values) : IDisposable
{
    private IReadOnlyList<ParameterHolder>? pieces;

    // Kept between steps: what is freed and allocated in each of them tears the heap into pieces.
    private Tensor? gradient;
    private bool isFirstReduction;

    /// <summary>All of it.</summary>
    public Parameter Flat { get; } = (Parameter)new Parameter(values).DetachFromDisposeScope();

    /// <summary>True if the optimizer updates it: else it has no gradient.</summary>
    public bool IsTrained { get; set; }

    /// <summary>Whether the optimizer has a piece for each parameter, after <see cref="Split"/>.</summary>
    public bool IsSplit => pieces is not null;

    /// <summary>True if gradients have been reduced to it since they were last cleared.</summary>
    public bool HasGradient { get; private set; }

    /// <summary>The shard or its pieces, as the optimizer updates them, with the places of the parameters' parts in them.</summary>
    public IReadOnlyList<ParameterHolder> Holders => pieces is null
        ? [new ParameterHolder(Flat, IsTrained, [.. layout.LocalParts.Select(part => PieceOf(part, part.Start))])]
        : [.. pieces.Select(piece => piece with { IsTrained = IsTrained })];

    /// <summary>Converts the shard to single precision, in which small updates add up.</summary>
    public void ConvertToFloat32()
    {
        if (Flat.dtype == float32) return;
        using var scope = NewDisposeScope();
        Tensor wide = Flat.detach().to(float32);
        ParameterData.Exchange([Flat], [wide]);
        foreach ((ParameterHolder piece, UnitPart part) in (pieces ?? []).Zip(layout.LocalParts))
        {
            ParameterData.Exchange([piece.Parameter], [wide.narrow(0, part.Start, part.Count)]);
        }
    }

    /// <summary>Lets the optimizer update a piece for each parameter, which are views of the shard, in the place of all of it.</summary>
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
    /// Adds reduced gradients to those of the shard, from <paramref name="start"/> on; the parts of a reduction come in order, and make up
    /// the shard.
    /// </summary>
    public void AddGradient(Tensor part, long start)
    {
        if (start == 0)
        {
            isFirstReduction = !HasGradient;
            gradient ??= zeros_like(Flat, requires_grad: false).DetachFromDisposeScope();
            HasGradient = true;
        }

        using Tensor place = gradient!.narrow(0, start, part.numel());
        if (isFirstReduction)
        {
            place.copy_(part);
            return;
        }

        // An offloaded shard is on the CPU.
        using Tensor? moved = part.device_index == place.device_index ? null : part.to(place.device, copy: true);
        place.add_(moved ?? part);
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

    /// <summary>Makes the reduced gradient that of the shard or its pieces, for an optimizer's step.</summary>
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

    /// <summary>The parts of the gradient that were handed over, by the parameter that they belong to.</summary>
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
