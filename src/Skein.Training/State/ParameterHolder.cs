using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.State;

/// <summary>
/// Maps a tensor that the optimizer updates to the model parameters that it stores on this rank. The tensor is a parameter itself, its FP32
/// master weights, or a flat shard of one or more parameters. Its optimizer state has the same layout.
/// </summary>
/// <param name="Parameter">The tensor that the optimizer updates.</param>
/// <param name="IsTrained">Whether the parameters are trained.</param>
/// <param name="Pieces">The location of each parameter in it; gaps are padding.</param>
internal sealed record ParameterHolder(Parameter Parameter, bool IsTrained, IReadOnlyList<ParameterPiece> Pieces)
{
    /// <summary>Creates a holder for a tensor that stores a single model parameter, or this rank's shard of it.</summary>
    public static ParameterHolder Of(string name, Parameter holder, Placement placement) =>
        new ParameterHolder(holder, holder.requires_grad, [new ParameterPiece(name, placement, 0)]);

    /// <summary>The parts of a tensor that has an element for each of the holder's.</summary>
    internal IEnumerable<StateTensor> Parts(string kind, Tensor values) =>
        Pieces.Select(piece => new StateTensor(kind, piece.Name, View(values, piece), piece.Placement) { FollowsParameter = true });

    /// <summary>The same with other pieces.</summary>
    internal ParameterHolder Map(Func<ParameterPiece, ParameterPiece> map) => this with { Pieces = [.. Pieces.Select(map)] };

    private static Tensor View(Tensor values, ParameterPiece piece)
    {
        using Tensor all = values.detach();
        if (piece.Placement.Slice.Count == all.numel()) return all.alias().DetachFromDisposeScope();
        using Tensor flat = all.view(-1);
        return flat.narrow(0, piece.Offset, piece.Placement.Slice.Count).DetachFromDisposeScope();
    }
}

/// <summary>Locates one model parameter, or a shard of it, inside a tensor that the optimizer updates (a <c>ParameterHolder</c>).</summary>
/// <param name="Name">The parameter's, in the whole model.</param>
/// <param name="Placement">Which elements.</param>
/// <param name="Offset">Where they begin in the holder.</param>
internal sealed record ParameterPiece(string Name, Placement Placement, long Offset);
