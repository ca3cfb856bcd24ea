using static TorchSharp.torch;

namespace Skein.Export.Capture;

/// <summary>
/// An input that cuts another into bags, as the offsets of an <c>EmbeddingBag</c> do. LibTorch does not check that offsets ascend, and
/// computes arbitrary values if they do not, so they cannot be varied like other integers.
/// </summary>
/// <param name="Packed">The input that holds the bags' elements.</param>
/// <param name="IncludesEnd">Whether the last offset is the number of elements.</param>
internal sealed record BagOffsets(int Packed, bool IncludesEnd)
{
    /// <summary>Recognizes offsets: they ascend from 0 within another input, and the module refuses another start.</summary>
    /// <returns>Null if the input does not hold such offsets.</returns>
    public static BagOffsets? Find(Tensor[] examples, int input, ModuleRunner runner)
    {
        using var scope = NewDisposeScope();
        if (!IsIndexList(examples[input])) return null;
        long[] offsets = [.. examples[input].to(int64).data<long>()];
        if (offsets is not [0, ..] || !offsets.SequenceEqual(offsets.Order())) return null;
        int packed = Array.FindIndex(
            examples, other => !ReferenceEquals(other, examples[input]) && IsIndexList(other) && other.shape[0] >= offsets[^1]);
        if (packed < 0) return null;
        Tensor[] shifted = [.. examples.Select((example, index) => index == input ? example + 1 : example)];
        return runner.TryRun(shifted) is null ? new(packed, offsets[^1] == examples[packed].shape[0]) : null;
    }

    /// <summary>Returns valid offsets in the caller's dispose scope.</summary>
    /// <param name="cuts">Random places among the elements, one for each offset.</param>
    /// <param name="elements">The size of the packed input.</param>
    public Tensor Create(Tensor cuts, long elements)
    {
        if (cuts.numel() == 0) return cuts;
        long[] offsets = [.. cuts.data<long>().Order()];
        if (IncludesEnd) offsets[^1] = elements;
        offsets[0] = 0;
        return tensor(offsets);
    }

    private static bool IsIndexList(Tensor values) => values is { dtype: ScalarType.Int32 or ScalarType.Int64, shape: [> 0] };
}
