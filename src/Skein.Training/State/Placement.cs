namespace Skein.Training.Checkpointing;

/// <summary>How a state tensor is resharded when a run resumes with another world size.</summary>
public enum StateRule
{
    /// <summary>One global tensor, sharded or replicated; on resume, each rank loads its slice.</summary>
    Placed,

    /// <summary>
    /// Each rank has its own copy, such as an error-feedback residual; after a change of world size, every rank loads the mean of the
    /// copies.
    /// </summary>
    Averaged,

    /// <summary>
    /// Each rank has its own copy, such as running statistics; if the world size grows, the added ranks load rank 0's copy.
    /// </summary>
    PerRank,

    /// <summary>Each rank has its own copy, which is reset when the world size changes.</summary>
    Dropped,
}

/// <summary>Describes which slice of a tensor a rank holds, and how the tensor is resharded when the world size changes.</summary>
/// <param name="Slice">The elements.</param>
/// <param name="Rule">The resharding rule.</param>
/// <param name="Index">The per-rank copy that it belongs to, from 0.</param>
/// <param name="Count">The number of per-rank copies; 1 for a sharded or replicated tensor.</param>
public sealed record Placement(TensorSlice Slice, StateRule Rule = StateRule.Placed, int Index = 0, int Count = 1)
{
    /// <summary>Returns the placement of a replicated tensor: every rank holds all of it.</summary>
    public static Placement Whole(params IReadOnlyList<long> shape) => new(TensorSlice.Whole(shape));

    /// <summary>Whether it is one of several ranks' copies.</summary>
    internal bool IsRankCopy => Rule != StateRule.Placed && Count > 1;

    /// <summary>The same ranks' placement of a number, such as a count of steps.</summary>
    internal Placement OfNumber() => this with { Slice = TensorSlice.Whole([]) };
}
