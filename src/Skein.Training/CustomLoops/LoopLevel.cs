namespace Skein.Training;

/// <summary>The method of <see cref="DistributedLoop"/> that a loop enumerates.</summary>
internal enum LoopKind
{
    /// <summary>The code outside all loops.</summary>
    Program,
    Epochs,
    Steps,
    Batches,
}

/// <summary>One of the program's nested loops, while it runs.</summary>
internal sealed class LoopLevel(LoopLevel? parent, LoopKind kind)
{
    public LoopLevel? Parent => parent;

    public LoopKind Kind => kind;

    /// <summary>1 for an outermost loop.</summary>
    public int Depth { get; } = parent is null ? 0 : parent.Depth + 1;

    /// <summary>The number of loops that the parent's iteration has begun before this one.</summary>
    public int Ordinal { get; init; }

    /// <summary>The iteration that is running or, between two, the next one.</summary>
    public long Index { get; set; }

    /// <summary>The samples of the earlier iterations, on all ranks.</summary>
    public long Samples { get; set; }

    /// <summary>A checksum of whatever decides the loop's batches, which shows whether a resume continues the same pass.</summary>
    public long Fingerprint { get; set; }

    /// <summary>The expected number of iterations; null if that is unknown.</summary>
    public long? Length { get; set; }

    /// <summary>Whether any iteration has computed gradients. A loop that never does is an evaluation.</summary>
    public bool HasTrained { get; set; }

    /// <summary>Whether this process has run an iteration.</summary>
    public bool HasIterated { get; set; }

    /// <summary>The number of loops that the running iteration has begun.</summary>
    public int InnerLoopCount { get; set; }

    /// <summary>The ordinals of those that have trained and ended.</summary>
    public List<int> TrainedInnerLoops { get; } = [];

    /// <summary>The number of batches that the running iteration has drawn.</summary>
    public int Draws { get; set; }

    /// <summary>The running iteration's latest batch; null if it has none.</summary>
    public BatchSizes? BatchSizes { get; set; }

    /// <summary>
    /// Whether a program that starts again can continue before <see cref="Index"/>. An evaluation has its sums in the program's variables,
    /// and a loop inside a step may depend on a counter there.
    /// </summary>
    public bool IsResumable => HasTrained || kind == LoopKind.Epochs || (Index == 0 && IsOutsideSteps);

    private bool IsOutsideSteps => parent is null || (parent.Kind is LoopKind.Program or LoopKind.Epochs && parent.IsOutsideSteps);

    /// <summary>Moves past the iteration that has run.</summary>
    public void Advance() => MoveTo(Index + 1, Samples + (BatchSizes?.Global ?? 0));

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

/// <summary>A rank's part of a batch.</summary>
/// <param name="Local">Its samples. With 0, it gets a dummy sample, so that it runs the same code as the others.</param>
/// <param name="Global">The samples of all ranks.</param>
internal readonly record struct BatchSizes(int Local, int Global);
