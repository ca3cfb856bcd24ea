namespace Skein.Training;

/// <summary>The operations that a pipeline stage performs on one micro-batch and one model chunk.</summary>
public enum PipelineOperationKind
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

/// <summary>One entry of a stage's schedule.</summary>
/// <param name="Kind">What is computed.</param>
/// <param name="Chunk">Which of the stage's chunks, from 0.</param>
/// <param name="MicroBatch">Of which micro-batch, from 0.</param>
public readonly record struct PipelineOperation(PipelineOperationKind Kind, int Chunk, int MicroBatch);
