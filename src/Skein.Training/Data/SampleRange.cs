namespace Skein.Training.Data;

/// <summary>One rank's samples in a step.</summary>
/// <param name="Start">The position of the first one in the epoch's order.</param>
/// <param name="Count">The number of samples; may be 0.</param>
/// <param name="GlobalBatchSize">The number of samples in the step, over all ranks.</param>
internal readonly record struct SampleRange(int Start, int Count, int GlobalBatchSize);
