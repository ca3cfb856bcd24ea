namespace Skein.Training.Strategies.Pipeline;

/// <summary>The operations that a pipeline stage performs on one micro-batch and one model chunk.</summary>
internal enum PipelineOperationKind
{
    /// <summary>The forward pass through the chunk's layers.</summary>
    Forward,

    /// <summary>The full backward pass: the gradients of the chunk's input and weights.</summary>
    Backward,

    /// <summary>The input-gradient half of the backward pass, which the previous stage waits for.</summary>
    BackwardInput,

    /// <summary>The weight-gradient half of the backward pass, which can be deferred.</summary>
    BackwardWeight,
}

/// <summary>One entry of a pipeline stage's schedule: a forward or backward pass of one micro-batch through one model chunk.</summary>
/// <param name="Kind">The operation to run.</param>
/// <param name="Chunk">The zero-based index of the chunk within the stage.</param>
/// <param name="MicroBatch">The zero-based micro-batch index.</param>
internal readonly record struct PipelineOperation(PipelineOperationKind Kind, int Chunk, int MicroBatch);
