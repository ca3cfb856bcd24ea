using Skein.Training.Checkpointing;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training.Loop;

/// <summary>
/// Steps a trainer's learning-rate schedulers. TorchSharp's schedulers have no <c>state_dict</c>, so after a restore they are recreated and
/// their steps are replayed. The replay keeps the original order, because the per-step and per-epoch schedulers change the same rate, and
/// their updates do not commute. Not thread-safe.
/// </summary>
internal sealed class Schedules
{
    private const string MetricsKind = $"{StateKinds.Schedule}.measured";
    private const string EpochsKind = $"{StateKinds.Schedule}.epochs";

    // The metrics that ReduceLROnPlateau has received, each with the total step count at that time.
    private List<(long Steps, double Value)> plateauMetrics = [];

    // The total steps at the end of each epoch.
    private List<long> epochEnds = [];

    // The optimizer's learning rates before any scheduler changed them; null until the schedulers are first created.
    private double[]? initialRates;
    private bool mustReplay;

    // The position that the schedulers have been stepped to.
    private TrainingPosition current;
    private LRScheduler? stepScheduler;
    private LRScheduler? epochScheduler;

    /// <summary>Maps the zero-based step to the learning rate; null for none.</summary>
    public Func<long, double>? Rate { get; set; }

    /// <summary>Creates the scheduler that advances after every step; or null.</summary>
    public Func<optim.Optimizer, LRScheduler>? PerStep { get; set; }

    /// <summary>Creates the scheduler that advances after every epoch, or after every metric for a plateau; or null.</summary>
    public Func<optim.Optimizer, LRScheduler>? PerEpoch { get; set; }

    /// <summary>Whether the per-step scheduler overrides the method that gets the loss. Valid after <see cref="AdvanceTo"/>.</summary>
    public bool ReadsStepLoss =>
        stepScheduler is not null && new Action<double, int?>(stepScheduler.step).Method.DeclaringType != typeof(LRScheduler);

    private bool UsesPlateauScheduler => epochScheduler is optim.lr_scheduler.impl.ReduceLROnPlateau;

    /// <summary>
    /// Steps the schedulers to the position at which a fit starts. After a restore, it recreates them and replays all steps. For example,
    /// step 7 with three steps per epoch gives these calls: step, step, step, epoch, step, step, step, epoch, step.
    /// </summary>
    public void AdvanceTo(optim.Optimizer optimizer, TrainingPosition position)
    {
        if (PerStep is null && PerEpoch is null) return;
        bool movesBack = position.TotalSteps < current.TotalSteps || position.Epoch < current.Epoch;
        bool replays = initialRates is null || mustReplay || movesBack;
        if (replays) CreateSchedulers(optimizer, position);
        FillInEpochEnds(position);

        // The pending calls of the epoch scheduler, each with the step count at which it happened. ReduceLROnPlateau has already received
        // its metrics, unless it was just recreated.
        IEnumerable<(long Steps, double Value)> epochEvents = UsesPlateauScheduler
            ? plateauMetrics.Where(_ => replays)
            : epochEnds.Skip(current.Epoch).Select(static steps => (steps, double.NaN));
        long done = current.TotalSteps;
        foreach ((long steps, double value) in epochEvents)
        {
            for (; done < Math.Min(steps, position.TotalSteps); done++) stepScheduler?.step();
            if (UsesPlateauScheduler) epochScheduler!.step(value);
            else epochScheduler?.step();
        }

        for (; done < position.TotalSteps; done++) stepScheduler?.step();
        current = position;
    }

    /// <summary>Applies <see cref="Rate"/> for the step after <paramref name="position"/>.</summary>
    public void BeginStep(optim.Optimizer optimizer, TrainingPosition position)
    {
        // In asynchronous training, other workers may have taken steps since this worker's last step.
        for (long done = current.TotalSteps; stepScheduler is not null && done < position.TotalSteps; done++) stepScheduler.step();
        current = position;
        if (Rate?.Invoke(position.TotalSteps) is not { } rate) return;
        foreach (optim.ILearningRateController group in optimizer.ParamGroups) group.LearningRate = rate;
    }

    /// <summary>Returns whether a scheduler reacts to the training loss. Valid after <see cref="AdvanceTo"/>.</summary>
    public bool DependsOnTrainingLoss(bool validates) =>
        stepScheduler is optim.lr_scheduler.impl.ReduceLROnPlateau || (UsesPlateauScheduler && !validates);

    /// <summary>Advances the per-step scheduler after a step.</summary>
    public void EndStep(TrainingPosition position, double loss)
    {
        if (position.TotalSteps > current.TotalSteps) stepScheduler?.step(loss);
        current = position;
    }

    /// <summary>Advances the per-epoch scheduler after an epoch.</summary>
    public void EndEpoch(TrainingPosition position)
    {
        if (!UsesPlateauScheduler) epochScheduler?.step();
        if (epochScheduler is not null) epochEnds.Add(position.TotalSteps);
        current = position;
    }

    /// <summary>Passes a validation metric or an epoch's loss to <c>ReduceLROnPlateau</c>, if that is the epoch scheduler.</summary>
    public void ReportMetric(double value)
    {
        if (!UsesPlateauScheduler) return;
        plateauMetrics.Add((current.TotalSteps, value));
        epochScheduler!.step(value);
    }

    /// <summary>Returns the history that a replay needs besides the position: the ends of the epochs, and the plateau metrics.</summary>
    public IEnumerable<StateTensor> State()
    {
        // The ends of the epochs matter only for the order of the two schedulers' calls.
        bool interleavesSchedulers = stepScheduler is not null && !UsesPlateauScheduler && epochEnds.Count > 0;
        if (interleavesSchedulers) yield return StateTensor.OfNumbers(EpochsKind, [.. epochEnds]);
        if (plateauMetrics.Count == 0) yield break;
        double[] numbers = [.. plateauMetrics.SelectMany(static entry => (double[])[entry.Steps, entry.Value])];
        yield return StateTensor.Whole(MetricsKind, tensor(numbers, [plateauMetrics.Count, 2]));
    }

    /// <summary>Loads the history that <see cref="State"/> has saved, for the next <see cref="AdvanceTo"/> to replay.</summary>
    public void Restore(TrainingState saved)
    {
        mustReplay = true;
        using Tensor? value = saved[StateTensor.NameOf(MetricsKind)] is [var part, ..] ? part.Read() : null;
        plateauMetrics = [.. value?.ToArray<double>().Chunk(2).Select(static entry => ((long)entry[0], entry[1])) ?? []];
        epochEnds = [.. saved.Numbers(EpochsKind)];
    }

    /// <summary>
    /// Makes <see cref="epochEnds"/> list exactly the epochs before a position. Epochs without a recorded end, as after the program has set
    /// the trainer's position, are assumed to be equally long.
    /// </summary>
    private void FillInEpochEnds(TrainingPosition position)
    {
        if (epochEnds.Count > position.Epoch) epochEnds.RemoveRange(position.Epoch, epochEnds.Count - position.Epoch);
        long from = epochEnds.LastOrDefault(), to = position.TotalSteps - position.Step;
        int unknown = position.Epoch - epochEnds.Count;
        for (int i = 1; i <= unknown; i++) epochEnds.Add(from + ((to - from) * i / unknown));
    }

    /// <summary>Resets the learning rates, and creates the schedulers at step 0.</summary>
    private void CreateSchedulers(optim.Optimizer optimizer, TrainingPosition position)
    {
        initialRates ??= [.. optimizer.ParamGroups.Select(static group => group.LearningRate)];
        foreach ((optim.ILearningRateController group, double rate) in optimizer.ParamGroups.Zip(initialRates)) group.LearningRate = rate;
        stepScheduler = PerStep?.Invoke(optimizer);
        epochScheduler = PerEpoch?.Invoke(optimizer);
        (current, mustReplay) = (default, false);
        if (stepScheduler is optim.lr_scheduler.impl.ReduceLROnPlateau)
        {
            throw new InvalidOperationException(
                $"{nameof(Trainer.Scheduler)} advances after every step, and one step's loss is too noisy for ReduceLROnPlateau: use " +
                $"{nameof(Trainer.EpochScheduler)}, where it sees each evaluation of the fit, or each epoch's mean loss");
        }

        plateauMetrics.RemoveAll(entry => entry.Steps > position.TotalSteps);
    }
}
