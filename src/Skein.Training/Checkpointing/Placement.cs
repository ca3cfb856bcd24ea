namespace Skein.Training.Checkpointing;

/// <summary>How a state tensor is resharded when a run resumes with another world size.</summary>
public enum StateRule
{
    /// <summary>The ranks hold one tensor together, sharded or replicated; each new rank takes its slice.</summary>
    Placed,

    /// <summary>Each rank has its own copy, such as an error-feedback residual; new ranks take the mean.</summary>
    Averaged,

    /// <summary>Each rank has its own copy, such as running statistics; additional ranks take rank 0's.</summary>
    PerRank,

    /// <summary>Each rank has its own copy, which is reset when the world size changes.</summary>
    Dropped,
}

/// <summary>The part of a tensor that a rank holds, and its resharding rule.</summary>
/// <param name="Slice">The elements.</param>
/// <param name="Rule">The resharding rule.</param>
/// <param name="Index">The per-rank copy that it belongs to, from 0.</param>
/// <param name="Count">The number of per-rank copies; 1 for a sharded or replicated tensor.</param>
public sealed record Placement(TensorSlice Slice, StateRule Rule = StateRule.Placed, int Index = 0, int Count = 1)
{
    /// <summary>All of a tensor, the same on all ranks.</summary>
    public static Placement Whole(params IReadOnlyList<long> shape) => new(TensorSlice.Whole(shape));

    /// <summary>The same ranks' placement of a number, such as a count of steps.</summary>
    internal Placement OfNumber() => this with { Slice = TensorSlice.Whole([]) };
}
