namespace Skein.Training.Loop.Sources;

/// <summary>
/// Converts between the step numbers of a fit over a map-style dataset, counted from 0, and training positions (epoch, step and samples).
/// </summary>
/// <param name="origin">The position before step 0.</param>
/// <param name="epochLength">The number of samples in an epoch.</param>
/// <param name="batchSize">The global batch size.</param>
internal sealed class StepPositions(TrainingPosition origin, int epochLength, int batchSize)
{
    // The samples of the origin's epoch that are already trained. A position may give only its step, and no sample count.
    private readonly long doneSamples = origin.Samples > 0 && origin.Samples < epochLength ? origin.Samples : (long)origin.Step * batchSize;

    /// <summary>
    /// Returns the number of steps until <paramref name="samples"/> samples have been trained since the start of epoch 0; 0 if the origin
    /// is past that point.
    /// </summary>
    public long CountStepsTo(long samples)
    {
        (long epochs, long remainder) = Math.DivRem(samples, epochLength);
        if (epochs < origin.Epoch) return 0;
        if (epochs == origin.Epoch) return CountBatches(Math.Max(0, remainder - doneSamples));
        long fullEpochs = epochs - origin.Epoch - 1;
        return CountBatches(epochLength - doneSamples) + (fullEpochs * CountBatches(epochLength)) + CountBatches(remainder);
    }

    /// <summary>
    /// Returns the position before a step. The origin's epoch is counted separately, because it may have begun with another batch size.
    /// </summary>
    public TrainingPosition Find(long step)
    {
        long stepsOfFirstEpoch = CountBatches(epochLength - doneSamples);
        TrainingPosition position = origin with { Step = (int)(origin.Step + step), Samples = doneSamples + (step * batchSize) };
        if (step >= stepsOfFirstEpoch)
        {
            (long epochs, long stepInEpoch) = Math.DivRem(step - stepsOfFirstEpoch, CountBatches(epochLength));
            position = new() { Epoch = origin.Epoch + 1 + (int)epochs, Step = (int)stepInEpoch, Samples = stepInEpoch * batchSize };
        }

        long samples = ((long)(position.Epoch - origin.Epoch) * epochLength) + position.Samples - doneSamples;
        return position with { TotalSteps = origin.TotalSteps + step, TotalSamples = origin.TotalSamples + samples };
    }

    private long CountBatches(long samples) => (samples + batchSize - 1) / batchSize;
}
