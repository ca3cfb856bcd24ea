using Skein.Training.Checkpointing;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training;

/// <summary>
/// Keeps TorchSharp's learning-rate schedulers at the training position. They cannot be serialized, so after a restore they are recreated
/// and their steps replayed in the original order: two schedulers change the same rate, and their updates do not commute. Not thread-safe.
/// </summary>
/// <param name="byStep">Makes one that advances after every step.</param>
/// <param name="byEpoch">Makes one that advances after every epoch, or after what it waits for was measured.</param>
internal sealed class Schedules(Func<optim.Optimizer, LRScheduler>? byStep, Func<optim.Optimizer, LRScheduler>? byEpoch)
{
    private const string MetricsKind = $"{StateKinds.Schedule}.measured";
    private const string EpochsKind = $"{StateKinds.Schedule}.epochs";

    // What a schedule that waits for a plateau has seen, with the number of steps before.
    private List<(long Steps, double Value)> plateauMetrics = [];

    // The total steps at the end of each epoch.
    private List<long> epochEnds = [];
    private double[]? initialRates;
    private bool isRestored;
    private TrainingPosition current;
    private LRScheduler? stepScheduler;
    private LRScheduler? epochScheduler;

    /// <summary>Maps the zero-based step to the learning rate; null for none.</summary>
    public Func<long, double>? Rate { get; set; }

    public Func<optim.Optimizer, LRScheduler>? PerStep { get; set; } = byStep;

    public Func<optim.Optimizer, LRScheduler>? PerEpoch { get; set; } = byEpoch;

    private bool WaitsForPlateau => epochScheduler is optim.lr_scheduler.impl.ReduceLROnPlateau;

    /// <summary>Brings them to where a fit begins.</summary>
    public void AdvanceTo(optim.Optimizer optimizer, TrainingPosition position)
    {
        if (PerStep is null && PerEpoch is null) return;
        bool movesBack = position.TotalSteps < current.TotalSteps || position.Epoch < current.Epoch;
        bool replays = initialRates is null || isRestored || movesBack;
        if (replays) CreateSchedulers(optimizer, position);
        CompleteEpochEnds(position);
        IEnumerable<(long Steps, double Value)> events = WaitsForPlateau
            ? plateauMetrics.Where(_ => replays)
            : epochEnds.Skip(current.Epoch).Select(static steps => (steps, double.NaN));
        long done = current.TotalSteps;
        foreach ((long steps, double value) in events)
        {
            for (; done < Math.Min(steps, position.TotalSteps); done++) stepScheduler?.step();
            if (WaitsForPlateau) epochScheduler!.step(value);
            else epochScheduler?.step();
        }

        for (; done < position.TotalSteps; done++) stepScheduler?.step();
        current = position;
    }

    /// <summary>Makes the next <see cref="AdvanceTo"/> start from the initial rates, after the current ones were overwritten.</summary>
    public void Invalidate() => isRestored = true;

    /// <summary>Applies <see cref="Rate"/> for the step after <paramref name="position"/>.</summary>
    public void BeginStep(optim.Optimizer optimizer, TrainingPosition position)
    {
        // Other workers may have taken steps since this one's last.
        for (long done = current.TotalSteps; stepScheduler is not null && done < position.TotalSteps; done++) stepScheduler.step();
        current = position;
        if (Rate?.Invoke(position.TotalSteps) is not { } rate) return;
        foreach (optim.ILearningRateController group in optimizer.ParamGroups) group.LearningRate = rate;
    }

    /// <summary>Returns whether a scheduler reacts to the training loss; after <see cref="AdvanceTo"/>.</summary>
    public bool DependsOnTrainingLoss(bool validates) => stepScheduler is optim.lr_scheduler.impl.ReduceLROnPlateau || (WaitsForPlateau && !validates);

    /// <summary>A step is done.</summary>
    public void EndStep(TrainingPosition position, double loss)
    {
        if (position.TotalSteps > current.TotalSteps) stepScheduler?.step(loss);
        current = position;
    }

    /// <summary>An epoch is over.</summary>
    public void EndEpoch(TrainingPosition position)
    {
        if (!WaitsForPlateau) epochScheduler?.step();
        if (epochScheduler is not null) epochEnds.Add(position.TotalSteps);
        current = position;
    }

    /// <summary>Something was measured that may have reached a plateau.</summary>
    public void ReportMetric(double value)
    {
        if (!WaitsForPlateau) return;
        plateauMetrics.Add((current.TotalSteps, value));
        epochScheduler!.step(value);
    }

    /// <summary>Returns what the position does not say.</summary>
    public IEnumerable<StateTensor> State()
    {
        if (stepScheduler is not null && !WaitsForPlateau && epochEnds.Count > 0) yield return StateTensor.OfNumbers(EpochsKind, [.. epochEnds]);
        if (plateauMetrics.Count == 0) yield break;
        double[] numbers = [.. plateauMetrics.SelectMany(static entry => (double[])[entry.Steps, entry.Value])];
        yield return StateTensor.Whole(MetricsKind, tensor(numbers, [plateauMetrics.Count, 2]));
    }

    /// <summary>The next fit begins where <paramref name="saved"/> was.</summary>
    public void Restore(TrainingState saved)
    {
        isRestored = true;
        using Tensor? value = saved[StateTensor.NameOf(MetricsKind)] is [var part, ..] ? part.Read() : null;
        plateauMetrics = [.. value?.data<double>().ToArray().Chunk(2).Select(static entry => ((long)entry[0], entry[1])) ?? []];
        epochEnds = [.. saved.Numbers(EpochsKind)];
    }

    // Epochs without a record, as after setting Position by hand, are taken to be equally long.
    private void CompleteEpochEnds(TrainingPosition position)
    {
        if (epochEnds.Count > position.Epoch) epochEnds.RemoveRange(position.Epoch, epochEnds.Count - position.Epoch);
        long from = epochEnds.LastOrDefault(), to = position.TotalSteps - position.Step;
        int unknown = position.Epoch - epochEnds.Count;
        for (int i = 1; i <= unknown; i++) epochEnds.Add(from + ((to - from) * i / unknown));
    }

    private void CreateSchedulers(optim.Optimizer optimizer, TrainingPosition position)
    {
        initialRates ??= [.. optimizer.ParamGroups.Select(static group => group.LearningRate)];
        foreach ((optim.ILearningRateController group, double rate) in optimizer.ParamGroups.Zip(initialRates)) group.LearningRate = rate;
        (stepScheduler, epochScheduler, current, isRestored) = (PerStep?.Invoke(optimizer), PerEpoch?.Invoke(optimizer), default, false);
        if (stepScheduler is optim.lr_scheduler.impl.ReduceLROnPlateau)
        {
            throw new InvalidOperationException(
                $"{nameof(Trainer.Scheduler)} advances after every step, and one step's loss is too noisy for ReduceLROnPlateau: use " +
                $"{nameof(Trainer.EpochScheduler)}, where it sees each evaluation of the fit, or each epoch's mean loss");
        }

        plateauMetrics.RemoveAll(entry => entry.Steps > position.TotalSteps);
    }
}
