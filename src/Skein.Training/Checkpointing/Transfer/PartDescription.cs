using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>A <see cref="StateTensor"/> without its values.</summary>
internal sealed record PartDescription(string Kind, string Parameter, bool Follows, bool IsExpendable, PartMetadata Held)
{
    public static PartDescription Of(StateTensor part) =>
        new(part.Kind, part.Parameter, part.FollowsParameter, part.IsExpendable, PartMetadata.Of(part.Name, part.Type, part.Placement));

    /// <inheritdoc cref="PartMetadata.ShiftCopy"/>
    public PartDescription ShiftCopy(int distance) => this with { Held = Held.ShiftCopy(distance) };

    public StateTensor With(Tensor value) =>
        new(Kind, Parameter, value, new Placement(Held.Box.Range(Held.First, Held.Count), Held.Rule, Held.Copy, Held.Copies))
        {
            FollowsParameter = Follows,
            IsExpendable = IsExpendable,
        };
}
