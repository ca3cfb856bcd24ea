using System.Text.Json.Serialization;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>
/// Describes a <see cref="StateTensor"/> (one rank's shard or copy of a state tensor) without its values. Ranks exchange these as JSON, so
/// that a receiver can allocate the tensor before the values arrive.
/// </summary>
/// <param name="Kind">The kind of state, such as <c>model</c> or <c>optimizer.exp_avg</c>.</param>
/// <param name="Parameter">The name of the parameter or buffer that the state belongs to.</param>
/// <param name="Follows">The tensor's <see cref="StateTensor.FollowsParameter"/>.</param>
/// <param name="IsExpendable">Whether a resume can do without the tensor.</param>
/// <param name="Metadata">The dtype, shape and position in the full tensor.</param>
internal sealed record PartDescription(
    string Kind, string Parameter, bool Follows, bool IsExpendable, [property: JsonPropertyName("Held")] PartMetadata Metadata)
{
    public static PartDescription Of(StateTensor part) =>
        new(part.Kind, part.Parameter, part.FollowsParameter, part.IsExpendable, PartMetadata.Of(part));

    /// <inheritdoc cref="PartMetadata.ShiftCopy"/>
    public PartDescription ShiftCopy(int distance) => this with { Metadata = Metadata.ShiftCopy(distance) };

    /// <summary>Returns the described state tensor with the given values.</summary>
    public StateTensor With(Tensor value)
    {
        var placement = new Placement(Metadata.Box.Range(Metadata.First, Metadata.Count), Metadata.Rule, Metadata.Copy, Metadata.Copies);
        return new(Kind, Parameter, value, placement) { FollowsParameter = Follows, IsExpendable = IsExpendable };
    }
}
