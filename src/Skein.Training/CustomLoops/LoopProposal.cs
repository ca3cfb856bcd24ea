using Skein.Training.Strategies;

namespace Skein.Training.CustomLoops;

/// <summary>
/// The collective operation that a rank of a <see cref="DistributedLoop"/> wants to run next. If the ranks propose different operations in
/// the same iteration, the operation that is listed first here runs first.
/// </summary>
internal enum LoopOperation
{
    /// <summary>Compare the checksums of the ranks' batches or loaders.</summary>
    Compare,

    /// <summary>Save a model to a file.</summary>
    Save,

    /// <summary>Run a forward pass with synchronized batch norm, under <c>no_grad</c>.</summary>
    Inference,

    /// <summary>Run a forward pass with synchronized batch norm, with autograd.</summary>
    Forward,

    /// <summary>Accumulate gradients.</summary>
    Backward,

    /// <summary>Reduce the gradients and step an optimizer.</summary>
    Step,

    /// <summary>Compute the mean or the sum of a metric.</summary>
    Reduce,

    /// <summary>All-gather the rows of a tensor.</summary>
    Gather,

    /// <summary>Leave a loop with <c>break</c>.</summary>
    Break,

    /// <summary>
    /// Reduce the gradients of the program's own backward pass. It follows <see cref="Break"/>, because a rank that shadowed it would lack
    /// the program's update.
    /// </summary>
    ProgramBackward,

    /// <summary>Begin a loop's next iteration.</summary>
    NextIteration,

    /// <summary>End a loop after its last iteration.</summary>
    EndLoop,

    /// <summary>Dispose the <see cref="DistributedLoop"/>.</summary>
    Finish,

    /// <summary>Wait until all ranks have fast-forwarded their loops to the position of a restored state.</summary>
    AwaitFastForward,
}

/// <summary>A rank's message to the <see cref="LoopNegotiator"/>: its next operation, and its status. It is sent as raw bytes.</summary>
/// <param name="Operation">The operation that the rank wants to run.</param>
/// <param name="Subject">The optimizer's index for a step, the model's index for a save, or the loop's depth for a loop operation.</param>
/// <param name="Weight">The weight of a loss or metric, the number of rows to gather, or the checksum of a loader's first sample.</param>
/// <param name="Value">The metric, the clipping norm of a step, the bytes of a row to gather, or the checksum of data or weights.</param>
internal readonly record struct LoopProposal(LoopOperation Operation, int Subject = 0, double Weight = 0, double Value = 0)
{
    /// <summary>The number of iteration boundaries that the rank has crossed. A rank with a lower number is behind.</summary>
    public long LogicalTime { get; init; }

    /// <summary>The total weight that a committed step of data parallelism assumes for the global batch; otherwise 0.</summary>
    public double AssumedWeight { get; init; }

    public long LearningRatesHash { get; init; }

    /// <summary>The number of steps that the rank has skipped since the learning rates were last synchronized.</summary>
    public long SkippedSteps { get; init; }

    /// <inheritdoc cref="LoopLocalSteps.IterationsPerCheck"/>
    public int IterationsPerCheck { get; init; }

    /// <summary>Whether the rank has already begun its step, and negotiates in the background.</summary>
    public bool IsCommitted { get; init; }

    /// <summary>Whether the step is one of local SGD in which the ranks communicate.</summary>
    public bool Synchronizes { get; init; }

    /// <summary>The rank's requests to save, stop or resize the job.</summary>
    public ControlRequests Requests { get; init; }

    /// <summary>Whether the rank asks for a new in-memory snapshot, which an elastic job can roll back to.</summary>
    public bool WantsSnapshot { get; init; }

    /// <summary>Whether the rank holds accumulated gradients, which a checkpoint would lose.</summary>
    public bool HasGradients { get; init; }

    /// <summary>Whether the rank has just been restored, and so may be behind the other ranks without that being an error.</summary>
    public bool MayLag { get; init; }
}
