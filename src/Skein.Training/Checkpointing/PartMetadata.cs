using System.Globalization;
using System.Text.Json.Serialization;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Describes a part, which is one rank's shard or copy of a state tensor: a <see cref="StateTensor"/> without its values. Ranks exchange
/// these as JSON to plan a checkpoint, like PyTorch's <c>WriteItem</c>.
/// </summary>
/// <param name="Name">The tensor's name in a checkpoint.</param>
/// <param name="Type">The dtype.</param>
/// <param name="Rule">The resharding rule.</param>
/// <param name="Copy">The per-rank copy that the part belongs to, from 0.</param>
/// <param name="Copies">The number of per-rank copies; 1 for a sharded or replicated tensor.</param>
/// <param name="Shape">The shape of the full tensor.</param>
/// <param name="Starts">The offset of the part's box (a rectangular slice) in each dimension.</param>
/// <param name="Lengths">The shape of that box.</param>
/// <param name="First">The part's first element within the flattened box. A flat shard may cover only a range of the box.</param>
/// <param name="Count">The part's number of elements.</param>
internal sealed record PartMetadata(
    string Name, ScalarType Type, StateRule Rule, int Copy, int Copies, long[] Shape, long[] Starts, long[] Lengths, long First, long Count)
{
    /// <summary>A key that is equal for parts that cover the same elements of the same tensor.</summary>
    [JsonIgnore]
    public string Identity { get; } = string.Create(
        CultureInfo.InvariantCulture, $"{Name} {Copy} {string.Join(',', Starts)} {string.Join(',', Lengths)} {First} {Count}");

    /// <summary>The size of the part's values in bytes.</summary>
    [JsonIgnore]
    public long Bytes => Count * Type.ElementSize();

    public static PartMetadata Of(StateTensor part) => Of(part.Name, part.Type, part.Placement);

    public static PartMetadata Of(string name, ScalarType type, Placement placement)
    {
        TensorSlice slice = placement.Slice;
        return new PartMetadata(
            name, type, placement.Rule, placement.Index, placement.Count,
            [.. slice.Shape], [.. slice.Starts], [.. slice.Lengths], slice.First, slice.Count);
    }

    /// <summary>The rectangular slice of the full tensor that contains the part.</summary>
    [JsonIgnore]
    public TensorSlice Box => TensorSlice.OfBox(Shape, Starts, Lengths);

    /// <summary>The part's elements as consecutive rectangular slices.</summary>
    [JsonIgnore]
    public TensorSlice[] Boxes => field ??= [.. Box.Range(First, Count).Boxes()];

    /// <inheritdoc cref="Placement.IsRankCopy"/>
    [JsonIgnore]
    public bool IsRankCopy => Rule != StateRule.Placed && Copies > 1;

    /// <summary>
    /// Adds an offset to the number of a per-rank copy. Each rank renumbers its copy to 0 before it sends its descriptions, so that all
    /// ranks' lists are equal, and need to be sent only once. The receivers shift the numbers back.
    /// </summary>
    public PartMetadata ShiftCopy(int distance) =>
        IsRankCopy ? new(Name, Type, Rule, Copy + distance, Copies, Shape, Starts, Lengths, First, Count) : this;

    // A record's default equality would compare the arrays by reference.
    public bool Equals(PartMetadata? other) =>
        other is not null && Identity == other.Identity && (Type, Rule, Copies) == (other.Type, other.Rule, other.Copies)
        && Shape.SequenceEqual(other.Shape);

    public override int GetHashCode() => Identity.GetHashCode(StringComparison.Ordinal);
}
