using Skein.Training.Data;

namespace Skein.Training;

/// <summary>The progress of a training run: the epoch, step and sample counts from which the next step continues.</summary>
public readonly record struct TrainingPosition
{
    /// <summary>The length of <see cref="ToNumbers"/>.</summary>
    internal const int Numbers = 5;

    /// <summary>The epoch of the next step, from 0.</summary>
    public int Epoch { get; init; }

    /// <summary>The number of steps completed in the current epoch.</summary>
    public int Step { get; init; }

    /// <summary>The number of samples consumed in the current epoch, across all ranks.</summary>
    public long Samples { get; init; }

    /// <summary>The number of steps completed in all epochs.</summary>
    public long TotalSteps { get; init; }

    /// <summary>The number of samples consumed in all epochs, across all ranks.</summary>
    public long TotalSamples { get; init; }

    /// <summary>Returns the position after the given number of steps from the start of training.</summary>
    /// <param name="steps">The number of completed steps, 0 or more.</param>
    /// <param name="samples">The number of samples of an epoch, 1 or more.</param>
    /// <param name="batchSize">The samples of a step, over all ranks, 1 or more.</param>
    public static TrainingPosition After(long steps, int samples, int batchSize)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(steps);
        ArgumentOutOfRangeException.ThrowIfLessThan(samples, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(batchSize, 1);
        return default(TrainingPosition).After(steps, new DistributedSampler(samples, batchSize, 0, 1, shuffle: false));
    }

    /// <summary>Returns the position <paramref name="steps"/> steps after this one, using the sampler's epoch length.</summary>
    public TrainingPosition After(long steps, DistributedSampler sampler)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(steps);
        ArgumentNullException.ThrowIfNull(sampler);
        (long epochs, long step) = Math.DivRem(Step + steps, sampler.BatchesPerEpoch);
        long length = sampler.Length, samples = Math.Min(length, step * sampler.GlobalBatchSize(0));
        return new TrainingPosition
        {
            Epoch = checked(Epoch + (int)epochs),
            Step = (int)step,
            Samples = samples,
            TotalSteps = TotalSteps + steps,
            TotalSamples = TotalSamples + (epochs * length) + samples - Samples,
        };
    }

    /// <summary>A step of so many samples is done.</summary>
    internal TrainingPosition Next(int samples) => this with
    {
        Step = Step + 1,
        Samples = Samples + samples,
        TotalSteps = TotalSteps + 1,
        TotalSamples = TotalSamples + samples,
    };

    /// <summary>The next step is the first of this epoch that this rank makes.</summary>
    internal TrainingPosition AtEpoch(int epoch) => this with { Epoch = epoch, Step = 0, Samples = 0 };

    /// <summary>Returns it as checkpoints have it.</summary>
    internal long[] ToNumbers() => [Epoch, Step, Samples, TotalSteps, TotalSamples];

    /// <summary>Reads what <see cref="ToNumbers"/> has made.</summary>
    internal static TrainingPosition OfNumbers(ReadOnlySpan<long> numbers) => new()
    {
        Epoch = checked((int)numbers[0]),
        Step = checked((int)numbers[1]),
        Samples = numbers[2],
        TotalSteps = numbers[3],
        TotalSamples = numbers[4],
    };
}
