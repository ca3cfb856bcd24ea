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
    private const string Kind = $"{StateKinds.Schedule}.measured";
    private const string EpochsKind = $"{StateKinds.Schedule}.epochs";

    // What a schedule that waits for a plateau has seen, with the number of steps before.
    private List<(long Steps, double Value)> measured = [];

    // The total steps at the end of each epoch.
    private List<long> epochEnds = [];
    private double[]? initialRates;
    private bool isRestored;
    private TrainingPosition at;
    private LRScheduler? step;
    private LRScheduler? epoch;

    /// <summary>Maps the zero-based step to the learning rate; null for none.</summary>
    public Func<long, double>? Rate { get; set; }

    public Func<optim.Optimizer, LRScheduler>? PerStep { get; set; } = byStep;

    public Func<optim.Optimizer, LRScheduler>? PerEpoch { get; set; } = byEpoch;

    private bool WaitsForPlateau => epoch is optim.lr_scheduler.impl.ReduceLROnPlateau;

    /// <summary>Brings them to where a fit begins.</summary>
    public void GoTo(optim.Optimizer optimizer, TrainingPosition position)
    {
        if (PerStep is null && PerEpoch is null) return;
        bool isBack = position.TotalSteps < at.TotalSteps || position.Epoch < at.Epoch;
        bool replays = initialRates is null || isRestored || isBack;
        if (replays) Begin(optimizer, position);
        CompleteEpochEnds(position);
        IEnumerable<(long Steps, double Value)> events = WaitsForPlateau
            ? measured.Where(_ => replays)
            : epochEnds.Skip(at.Epoch).Select(static steps => (steps, double.NaN));
        long done = at.TotalSteps;
        foreach ((long steps, double value) in events)
        {
            for (; done < Math.Min(steps, position.TotalSteps); done++) step?.step();
            if (WaitsForPlateau) epoch!.step(value);
            else epoch?.step();
        }

        for (; done < position.TotalSteps; done++) step?.step();
        at = position;
    }

    /// <summary>Makes the next <see cref="GoTo"/> start from the initial rates, after the current ones were overwritten.</summary>
    public void Invalidate() => isRestored = true;

    /// <summary>Applies <see cref="Rate"/> for the step after <paramref name="position"/>.</summary>
    public void BeginStep(optim.Optimizer optimizer, TrainingPosition position)
    {
        // Other workers may have taken steps since this one's last.
        for (long done = at.TotalSteps; step is not null && done < position.TotalSteps; done++) step.step();
        at = position;
        if (Rate?.Invoke(position.TotalSteps) is not { } rate) return;
        foreach (optim.ILearningRateController group in optimizer.ParamGroups) group.LearningRate = rate;
    }

    /// <summary>Returns whether a scheduler reacts to the training loss; after <see cref="GoTo"/>.</summary>
    public bool FollowsTrainingLoss(bool validates) => step is optim.lr_scheduler.impl.ReduceLROnPlateau || (WaitsForPlateau && !validates);

    /// <summary>A step is done.</summary>
    public void EndStep(TrainingPosition position, double loss)
    {
        if (position.TotalSteps > at.TotalSteps) step?.step(loss);
        at = position;
    }

    /// <summary>An epoch is over.</summary>
    public void EndEpoch(TrainingPosition position)
    {
        if (!WaitsForPlateau) epoch?.step();
        if (epoch is not null) epochEnds.Add(position.TotalSteps);
        at = position;
    }

    /// <summary>Something was measured that may have reached a plateau.</summary>
    public void Measured(double value)
    {
        if (!WaitsForPlateau) return;
        measured.Add((at.TotalSteps, value));
        epoch!.step(value);
    }

    /// <summary>Returns what the position does not say.</summary>
    public IEnumerable<StateTensor> State()
    {
        if (step is not null && !WaitsForPlateau && epochEnds.Count > 0) yield return StateTensor.OfNumbers(EpochsKind, [.. epochEnds]);
        if (measured.Count == 0) yield break;
        double[] numbers = [.. measured.SelectMany(static entry => (double[])[entry.Steps, entry.Value])];
        yield return StateTensor.Whole(Kind, tensor(numbers, [measured.Count, 2]));
    }

    /// <summary>The next fit begins where <paramref name="saved"/> was.</summary>
    public void Restore(TrainingState saved)
    {
        isRestored = true;
        using Tensor? value = saved[StateTensor.NameOf(Kind)] is [var part, ..] ? part.Read() : null;
        measured = [.. value?.data<double>().ToArray().Chunk(2).Select(static entry => ((long)entry[0], entry[1])) ?? []];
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

    private void Begin(optim.Optimizer optimizer, TrainingPosition position)
    {
        initialRates ??= [.. optimizer.ParamGroups.Select(static group => group.LearningRate)];
        foreach ((optim.ILearningRateController group, double rate) in optimizer.ParamGroups.Zip(initialRates)) group.LearningRate = rate;
        (step, epoch, at, isRestored) = (PerStep?.Invoke(optimizer), PerEpoch?.Invoke(optimizer), default, false);
        if (step is optim.lr_scheduler.impl.ReduceLROnPlateau)
        {
            throw new InvalidOperationException(
                $"{nameof(Trainer.Scheduler)} advances after every step, and one step's loss is too noisy for ReduceLROnPlateau: use " +
                $"{nameof(Trainer.EpochScheduler)}, where it sees each evaluation of the fit, or each epoch's mean loss");
        }

        measured.RemoveAll(entry => entry.Steps > position.TotalSteps);
    }
}
