using System.Globalization;
using System.Text.Json.Serialization;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>A <see cref="StateTensor"/> without its values, as ranks tell each other what they have.</summary>
internal sealed record PartMetadata(
    string Name, ScalarType Type, StateRule Rule, int Copy, int Copies, long[] Shape, long[] Starts, long[] Lengths, long First, long Count)
{
    /// <summary>The same text for the same elements of the same tensor.</summary>
    [JsonIgnore]
    public string Identity { get; } = string.Create(
        CultureInfo.InvariantCulture, $"{Name} {Copy} {string.Join(',', Starts)} {string.Join(',', Lengths)} {First} {Count}");

    /// <summary>The length of its values.</summary>
    [JsonIgnore]
    public long Bytes => Count * Type.ElementSize();

    public static PartMetadata Of(string name, ScalarType type, Placement placement)
    {
        TensorSlice slice = placement.Slice;
        return new PartMetadata(
            name, type, placement.Rule, placement.Index, placement.Count,
            [.. slice.Shape], [.. slice.Starts], [.. slice.Lengths], slice.First, slice.Count);
    }

    /// <summary>The box that it is of, or all of.</summary>
    [JsonIgnore]
    public TensorSlice Box => TensorSlice.OfBox(Shape, Starts, Lengths);

    /// <summary>The part as boxes, one after the other.</summary>
    [JsonIgnore]
    public TensorSlice[] Boxes => field ??= [.. Box.Range(First, Count).Boxes()];

    /// <inheritdoc cref="Placement.IsRankCopy"/>
    [JsonIgnore]
    public bool IsRankCopy => Rule != StateRule.Placed && Copies > 1;

    /// <summary>Renumbers a per-rank copy. Ranks describe theirs as copy 0, which makes their descriptions equal.</summary>
    public PartMetadata ShiftCopy(int distance) =>
        IsRankCopy ? new(Name, Type, Rule, Copy + distance, Copies, Shape, Starts, Lengths, First, Count) : this;

    // By value, of which arrays have none.
    public bool Equals(PartMetadata? other) =>
        other is not null && Identity == other.Identity && (Type, Rule, Copies) == (other.Type, other.Rule, other.Copies)
        && Shape.SequenceEqual(other.Shape);

    public override int GetHashCode() => Identity.GetHashCode(StringComparison.Ordinal);
}
