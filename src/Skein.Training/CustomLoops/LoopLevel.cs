namespace Skein.Training.CustomLoops;

/// <summary>The method of <see cref="DistributedLoop"/> that a loop enumerates.</summary>
internal enum LoopKind
{
    /// <summary>The code outside all loops.</summary>
    Program,
    Epochs,
    Steps,
    Batches,
}

/// <summary>
/// The progress of one running loop of a <see cref="DistributedLoop"/>. Nested loops form a stack through <see cref="Parent"/>, whose root
/// stands for the code outside all loops.
/// </summary>
internal sealed class LoopLevel(LoopLevel? parent, LoopKind kind)
{
    public LoopLevel? Parent => parent;

    public LoopKind Kind => kind;

    /// <summary>The nesting depth: 0 for the root, and 1 for an outermost loop.</summary>
    public int Depth { get; } = parent is null ? 0 : parent.Depth + 1;

    /// <summary>The loop's number among the loops in the parent's current iteration, from 0.</summary>
    public int Ordinal { get; init; }

    /// <summary>The loop's bit in a set of ordinals, which holds only the first 64.</summary>
    public long OrdinalBit => Ordinal < 64 ? 1L << Ordinal : 0;

    /// <summary>The index of the current iteration or, between two iterations, of the next.</summary>
    public long Index { get; set; }

    /// <summary>The number of samples in the earlier iterations, summed over all ranks.</summary>
    public long Samples { get; set; }

    /// <summary>A checksum of the data and its order, which shows whether a resume continues the same pass.</summary>
    public long Fingerprint { get; set; }

    /// <summary>Whether the sequence keeps its position outside its enumerator, so that a pass that is cut short shifts the next.</summary>
    public bool HasOutsidePosition { get; set; }

    /// <summary>A summary of the values in the loop's data; null if they are unknown.</summary>
    public DataSummary? Content { get; set; }

    /// <summary>Identifies the loop's data.</summary>
    public DataMark Data => new(Fingerprint, Content);

    /// <summary>The boundary that follows the current iteration in a replay (see <see cref="LoopData"/>); otherwise null.</summary>
    public (long Index, long Samples)? JumpsTo { get; set; }

    /// <summary>The expected number of iterations; null if that is unknown.</summary>
    public long? Length { get; set; }

    /// <summary>Whether any iteration has computed gradients. A loop that never does is an evaluation.</summary>
    public bool HasTrained { get; set; }

    /// <summary>Whether the program's own <c>optimizer.step()</c> has run in any iteration in this process.</summary>
    public bool HasProgramStepped { get; set; }

    /// <summary>Whether this process has run an iteration.</summary>
    public bool HasIterated { get; set; }

    /// <summary>The number of inner loops that the current iteration has begun.</summary>
    public int InnerLoopCount { get; set; }

    /// <summary>The ordinals of the current iteration's inner loops that have trained and ended.</summary>
    public List<int> TrainedInnerLoops { get; } = [];

    /// <summary>The number of calls of <c>DistributedLoop.Batch</c> in the current iteration.</summary>
    public int Draws { get; set; }

    /// <summary>The sizes of the current iteration's latest batch; null if it has no batch.</summary>
    public BatchSizes? BatchSizes { get; set; }

    /// <summary>
    /// Whether a restarted program can resume just before iteration <see cref="Index"/>. It cannot resume within an evaluation, because the
    /// sums so far are in the program's variables, which are not saved. Nor can it resume at the start of a loop inside a step, because
    /// such a variable may decide whether that loop runs.
    /// </summary>
    public bool IsResumable => HasTrained || kind == LoopKind.Epochs || (Index == 0 && IsOutsideSteps);

    // Whether all enclosing loops are loops over epochs.
    private bool IsOutsideSteps => parent is null || (parent.Kind is LoopKind.Program or LoopKind.Epochs && parent.IsOutsideSteps);

    /// <summary>Moves to the next iteration.</summary>
    public void Advance()
    {
        (long index, long samples) = JumpsTo ?? (Index + 1, Samples + (BatchSizes?.Global ?? 0));
        JumpsTo = null;
        MoveTo(index, samples);
    }

    public void MoveTo(long index, long samples)
    {
        Index = index;
        Samples = samples;
        InnerLoopCount = 0;
        Draws = 0;
        BatchSizes = null;
        TrainedInnerLoops.Clear();
    }
}

/// <summary>The number of samples in a batch.</summary>
/// <param name="Local">
/// The samples on this rank. With 0, the rank gets a dummy sample, so that it runs the same code as the other ranks.
/// </param>
/// <param name="Global">The samples on all ranks together.</param>
internal readonly record struct BatchSizes(int Local, int Global);
