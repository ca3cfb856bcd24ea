namespace Skein.Training;

/// <summary>Maps the steps of a fit over a map-style dataset, counted from 0, to positions.</summary>
/// <param name="origin">The position before step 0.</param>
/// <param name="epochLength">The number of samples in an epoch.</param>
/// <param name="batchSize">The global batch size.</param>
internal sealed class StepPositions(TrainingPosition origin, int epochLength, int batchSize)
{
    /// <summary>Returns the position before a step. The first epoch may have begun with another batch size.</summary>
    public TrainingPosition Find(long step)
    {
        // A position may name its step alone.
        long done = origin.Samples > 0 && origin.Samples < epochLength ? origin.Samples : (long)origin.Step * batchSize;
        long stepsOfFirstEpoch = CountBatches(epochLength - done);
        TrainingPosition position = origin with { Step = (int)(origin.Step + step), Samples = done + (step * batchSize) };
        if (step >= stepsOfFirstEpoch)
        {
            (long epochs, long ofEpoch) = Math.DivRem(step - stepsOfFirstEpoch, CountBatches(epochLength));
            position = new() { Epoch = origin.Epoch + 1 + (int)epochs, Step = (int)ofEpoch, Samples = ofEpoch * batchSize };
        }

        long samples = ((long)(position.Epoch - origin.Epoch) * epochLength) + position.Samples - done;
        return position with { TotalSteps = origin.TotalSteps + step, TotalSamples = origin.TotalSamples + samples };
    }

    private long CountBatches(long samples) => (samples + batchSize - 1) / batchSize;
}
