using System.Diagnostics;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Adds up what the steps of a fit have found.</summary>
internal sealed class FitTally(Strategy strategy, bool isSum)
{
    private const string LossesKind = StateKinds.Losses;
    private const string SumsKind = StateKinds.EpochLoss;

    private readonly Queue<float> history = new();
    private TimeSpan communicationAtStart = strategy.CommunicationTime;
    private long started = Stopwatch.GetTimestamp();
    private double epochLossSum;
    private double epochWeight;
    private double previousEpochLoss = double.NaN;
    private long samples;

    /// <summary>
    /// The mean loss of the epoch that goes on or has just ended; that of the one before where nothing in it had a weight.
    /// </summary>
    public double EpochLoss => epochWeight > 0 ? epochLossSum / epochWeight : previousEpochLoss;

    /// <summary>Leaves the work before the first step out of the report's times.</summary>
    public void RestartClock()
    {
        started = Stopwatch.GetTimestamp();
        communicationAtStart = strategy.CommunicationTime;
    }

    /// <summary>Begins an epoch, or goes on with one.</summary>
    /// <param name="step">How many of its steps have been done.</param>
    public void BeginEpoch(int step)
    {
        if (step > 0) return;
        previousEpochLoss = EpochLoss;
        (epochLossSum, epochWeight) = (0, 0);
    }

    /// <summary>Counts a step over so many samples.</summary>
    public void Add(StepOutcome outcome, int globalSize)
    {
        // Without a sample so far there is no loss to tell.
        if (outcome.Weight > 0 || isSum) history.Enqueue(outcome.Loss);
        if (history.Count > TrainingReport.LossHistoryLimit) history.Dequeue();
        epochLossSum += (double)outcome.Loss * outcome.Weight * globalSize;
        epochWeight += outcome.Weight * globalSize;
        samples += globalSize;
    }

    /// <summary>
    /// Returns what a report of the whole training needs, should it go on elsewhere. Of the same shapes after every step.
    /// </summary>
    public IEnumerable<StateTensor> State()
    {
        float[] losses = history.ToArray(), padded = new float[TrainingReport.LossHistoryLimit];
        losses.CopyTo(padded, 0);
        yield return StateTensor.Whole(LossesKind, tensor(padded));
        yield return StateTensor.Whole(SumsKind, tensor((double[])[losses.Length, epochLossSum, epochWeight, previousEpochLoss]));
    }

    /// <summary>Goes on with what <see cref="State"/> told.</summary>
    public void Restore(TrainingState saved)
    {
        if (saved[StateTensor.NameOf(SumsKind)] is not [var sums] || saved[StateTensor.NameOf(LossesKind)] is not [var losses]) return;
        using Tensor numbers = sums.Read(), values = losses.Read();
        double[] four = [.. numbers.data<double>()];
        foreach (float loss in values.data<float>().Take((int)four[0])) history.Enqueue(loss);
        (epochLossSum, epochWeight, previousEpochLoss) = (four[1], four[2], four[3]);
    }

    /// <summary>Tells what was done.</summary>
    public TrainingReport Report(long steps, int epochs)
    {
        TimeSpan wall = Stopwatch.GetElapsedTime(started), communication = strategy.CommunicationTime - communicationAtStart;
        return new TrainingReport
        {
            Steps = steps,
            Epochs = epochs,
            Samples = samples,
            TrainLoss = EpochLoss,
            LossHistory = history.ToArray(),
            WallTime = wall,
            ComputeTime = wall - communication,
            CommunicationTime = communication,
        };
    }
}
