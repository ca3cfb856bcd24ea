using System.Diagnostics;
using Skein.Core;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Steers and records one rank's <see cref="DistributedLoop"/> in the check of <c>skein launch</c>; an ordinary run has none. It splits
/// the batches unequally, shortens the epochs, records each update, and ends the process before the program leaves its first training loop.
/// </summary>
/// <remarks>
/// The <em>reference</em> run, on one rank, decides where loops are cut short and when to stop. The other runs repeat those decisions.
/// </remarks>
internal sealed class LoopProbe(LoopJob job, CheckPlan plan)
{
    // The first epoch ends early, so that the checkpoint follows a scheduler's step. The second reaches its end if it is short. Later ones
    // have a single step, because a schedule may change the rate only after dozens of epochs.
    private const int FirstEpochSteps = 8, FullEpochSteps = 40, MaxSteps = 96;

    // A slow program stops once it has both the steps and the seconds of one of these.
    private static readonly (int Steps, double Seconds)[] Budgets = [(16, 3), (GradientBias.MinSteps, 10), (3, 30)];

    private static readonly TimeSpan EvaluationBudget = TimeSpan.FromSeconds(3);

    // The control's random stream must be that of no rank, or its noise would resemble theirs.
    private const int ControlStream = 1 << 20;

    // More backward passes than this in one iteration come from an inner loop that the check can neither count nor cut short.
    private const int MaxPassesOfStep = 256;

    // A program may combine a value for each of its classes or samples.
    private const int MaxResults = 10_000;

    // A few units in the last place of a float, which make all later operations round differently.
    private const double Nudge = 1 + 2.4e-7;

    private readonly Stopwatch sinceFirstStep = new();
    private readonly Stopwatch sinceLastStep = new();
    private readonly List<UpdateMeasurement> programPasses = [];
    private readonly HashSet<(int Depth, int Ordinal)> readLoops = [];
    private int passesOfStep;
    private long step;
    private bool hasJustStepped;
    private double accumulatedLoss;

    /// <summary>
    /// Whether the samples of each batch are reversed. That changes no loss, unless some noise is left, which then meets other samples.
    /// </summary>
    public bool ReversesBatches => plan is { IsControl: true, IsNoiseOff: true };

    private CheckTrace Trace => plan.TraceOf(job.Group.Rank);

    /// <summary>Returns the probe of a new loop; null in an ordinary run.</summary>
    public static LoopProbe? Create(LoopJob job)
    {
        if (CheckPlan.Current is not { } plan) return null;
        CheckedProcess.BeginLoop();
        // The rounding of 16 bits would hide the differences that the check looks for.
        Autocast.IsForcedOff.Value = true;
        job.Position.FirstStream = plan.IsControl ? ControlStream : 0;
        // Ranks that are threads share their generator with the rest of the process.
        job.Position.IsNoiseOff = plan.IsNoiseOff && CheckPlan.OfProcess is not null;
        return new LoopProbe(job, plan);
    }

    /// <summary>Returns the options that replace those of the program and the launcher.</summary>
    public CheckpointOptions? CreateCheckpoints() => plan.CheckpointFolder is { } folder
        ? new(Path.Combine(folder, $"loop-{CheckedProcess.LoopCount}"))
        {
            EverySteps = plan.SaveStep,
            Resume = plan.SaveStep is null,
            IsSynchronous = true,
        }
        : null;

    /// <summary>Replaces a lossy strategy, whose ranks are not meant to equal one process.</summary>
    public static Func<ProcessGroup, Strategy> KeepExact(Func<ProcessGroup, Strategy> create) => group =>
    {
        Strategy strategy = create(group);
        if (strategy.Traits.IsExact) return strategy;
        strategy.Dispose();
        HostProcess.WriteLine("note: the strategy is lossy by design, so the check uses exact data parallelism instead");
        return new DataParallel(group);
    };

    /// <summary>Returns this rank's first sample and sample count, after half of the last rank's samples have moved to rank 0.</summary>
    public (int Start, int Count) Split(int samples)
    {
        int ranks = job.Group.WorldSize;
        int rank = job.Group.Rank;
        (int start, int count) = DistributedSampler.Split(samples, ranks, rank);
        // A program may squeeze a batch of one sample, so that size is avoided if the parts are unequal anyway.
        bool movesSamples = ranks > 1 && (samples % ranks == 0 || samples / ranks > 2);
        int moved = movesSamples ? samples / ranks / 2 : 0;
        if (rank == 0) return (start, count + moved);
        return (start + moved, rank == ranks - 1 ? count - moved : count);
    }

    /// <summary>Returns whether a loop ends before its next iteration.</summary>
    public bool Cuts(LoopLevel level)
    {
        if (job.Group.Rank == 0) plan.ReportProgress();
        Trace.HasOwnCheckpoints |= job.HasOwnCheckpoints;
        Trace.HasUnseededOrder |= job.Review.Findings.HasUnseededOrder;
        if (level is { Depth: 1, HasIterated: false }) BeginOutermostLoop();
        if (plan.LastStep is not null) return plan.Cuts.Contains(Describe(level));
        bool isNewLoop = level.Kind != LoopKind.Epochs && readLoops.Add((level.Depth, level.Ordinal));
        if (isNewLoop) Trace.DrawsFromSystemRandom |= SeededRandom.IsDrawnInIteration();
        bool cuts = DecideCut(level);
        if (cuts) Trace.Cuts.Add(Describe(level));
        return cuts;
    }

    /// <summary>Adds this rank's fraction of a micro-batch's loss to the next update's.</summary>
    public void AddLoss(Tensor loss, double fraction) => accumulatedLoss += fraction > 0 ? fraction * loss.ReadNumber() : 0;

    /// <inheritdoc cref="TracedResult"/>
    public void AddMean(double value, bool isOfUnevenPass)
    {
        if (job.Group.Rank != 0 || Trace.Results.Count == MaxResults) return;
        Trace.Results.Add(new(Describe(job.Position.Current), value, isOfUnevenPass));
    }

    /// <summary>Returns the <see cref="TrainingStep.ObserveUpdate"/> of an optimizer's step.</summary>
    /// <param name="optimizer">The optimizer.</param>
    /// <param name="isNewStep">False if another optimizer has begun the training step.</param>
    public Func<StepOutcome, Action> Observe(LoopOptimizer optimizer, bool isNewStep) => outcome =>
    {
        if (isNewStep) BeginStep();
        UpdateMeasurement measurement = BeginUpdate(optimizer, outcome);
        return () =>
        {
            using (measurement)
            {
                measurement.Undo();
                EndUpdate(measurement.Weights);
            }
        };
    };

    /// <summary>Measures the gradients of the program's own backward pass, before that call returns.</summary>
    /// <param name="reached">The parameters that the pass has reached on this rank.</param>
    public void EndProgramPass(IReadOnlySet<Parameter> reached)
    {
        BeginStep();
        if (++passesOfStep > MaxPassesOfStep) StopWithUncountedSteps();
        Trace.MaxPasses = Math.Max(Trace.MaxPasses, passesOfStep);
        // Without an update in between, this pass has only added to the gradients of the previous one.
        if (programPasses is [.., var previous] && !previous.HaveWeightsChanged())
        {
            previous.Dispose();
            programPasses.Remove(previous);
        }

        double[] rates = [.. job.Models.Optimizers.SelectMany(static known => ListRates(known.Optimizer))];
        var update = new TracedUpdate(step, Describe(job.Position.Current), programPasses.Count, rates);
        var measurement = new UpdateMeasurement(update, isRecorded: job.Group.Rank == 0);
        foreach (LoopModel model in job.Models.All.Where(model => Array.Exists(model.Parameters, reached.Contains)))
        {
            Trace.HasHalfWeights |= HasHalfWeights(model);
            measurement.Begin(model.Strategy!.Layout.Holders(model.Module), PrefixOf(model), divisor: 1);
        }

        programPasses.Add(measurement);
    }

    /// <summary>Measures and replaces the program's own updates since the loop last had the control.</summary>
    public void EndProgramStep()
    {
        Trace.Updates.AddRange(programPasses.Select(static pass => pass.Update));
        HashSet<Parameter> changed = new(programPasses.SelectMany(static pass => pass.Weights), ModelParameters.Identity);
        // Undoing the latest update first lets each earlier one be measured by itself.
        foreach (UpdateMeasurement pass in Enumerable.Reverse(programPasses))
        {
            if (programPasses.Count > 1) pass.ForgetUnusedGradients(job.Models.All);
            pass.Undo();
        }

        EndUpdate(changed);
    }

    /// <summary>Forgets the program's own backward passes.</summary>
    public void DiscardProgramPasses()
    {
        foreach (UpdateMeasurement pass in programPasses) pass.Dispose();
        programPasses.Clear();
        passesOfStep = 0;
    }

    /// <summary>Ends the process if the program is about to run the code after its training loop. Collective.</summary>
    public void ExitLoop(LoopLevel level)
    {
        if (level.Depth > 1 || job.IsExceptionInFlight) return;
        // A loop with gradients, but without a step, trains by its own means.
        if (level.HasTrained || level.Kind == LoopKind.Epochs || job.Models.HaveGradients) Stop(lastStep: step + 1);
    }

    private static string Describe(LoopLevel level) =>
        level.Parent is { } parent ? $"{Describe(parent)}/{level.Ordinal}@{level.Index}" : "@";

    private void BeginOutermostLoop()
    {
        foreach (LoopModel model in job.Models.All) Trace.HasDropout |= DropoutSwitch.TurnOff(model.Module);
        foreach (nn.Module registered in job.Extra.Modules) DropoutSwitch.TurnOff(registered);
        if (job.Models.Gpu is not null) Trace.Gpus = CudaProblem.CountGpus();
    }

    private bool DecideCut(LoopLevel level)
    {
        if (level.Index == 0) sinceLastStep.Restart();
        if (!level.HasTrained) return sinceLastStep.Elapsed > EvaluationBudget && !job.IsAccumulating;
        if (level.Kind == LoopKind.Epochs || level.Parent is not { Kind: LoopKind.Epochs } epochs) return false;

        // An epoch ends only directly after a step, so that no gradients are half accumulated.
        bool mayEnd = hasJustStepped && epochs.Index + 1 < epochs.Length && !level.HasOutsidePosition;
        hasJustStepped = false;
        return mayEnd && step >= (epochs.Index == 0 ? FirstEpochSteps : FullEpochSteps);
    }

    private void BeginStep()
    {
        if (step == 0) Trace.FirstStep = job.Generation.Steps;
        if (job.Generation.Checkpoints?.Latest is not null) StopSaving();
        sinceFirstStep.Start();
        step = job.Generation.Steps + 1;
        bool isOutOfTime = plan.LastStep is null && Array.Exists(Budgets, IsUsedUp);
        if (isOutOfTime || step > (plan.LastStep ?? MaxSteps)) Stop(lastStep: step - 1);
        if (job.Group.Rank == 0) plan.ReportProgress();
        // The program may fail before the check ends, as when it loads a model that the check has not saved. Its steps so far still count.
        if (plan.LastStep is null && step is > 1 and <= FirstEpochSteps) WriteTrace(lastStep: step - 1);

        bool IsUsedUp((int Steps, double Seconds) budget) => step > budget.Steps && sinceFirstStep.Elapsed.TotalSeconds > budget.Seconds;
    }

    private UpdateMeasurement BeginUpdate(LoopOptimizer optimizer, StepOutcome outcome)
    {
        LoopModel model = optimizer.Owner;
        bool isFirstRank = job.Group.Rank == 0;
        double[] rates = [.. ListRates(optimizer.Optimizer)];
        var update = new TracedUpdate(step, Describe(job.Position.Current), job.Models.IndexOf(optimizer.Optimizer), rates)
        {
            Loss = accumulatedLoss + (isFirstRank ? outcome.Loss : 0),
        };
        accumulatedLoss = 0;
        Trace.Updates.Add(update);
        Trace.HasHalfWeights |= HasHalfWeights(model);

        IModelLayout layout = model.Strategy!.Layout;
        HashSet<Tensor> updated = new(optimizer.UpdatedParameters, ModelParameters.Identity);
        var measurement = new UpdateMeasurement(update, isRecorded: isFirstRank || layout.OptimizesPieces);
        double divisor = outcome.Weight > 0 ? outcome.Weight : 1;
        measurement.Begin(layout.Holders(model.Module).Where(holder => updated.Contains(holder.Parameter)), PrefixOf(model), divisor);
        return measurement;
    }

    private static IEnumerable<double> ListRates(optim.Optimizer optimizer) =>
        optimizer.ParamGroups.Select(static group => group.LearningRate);

    private static bool HasHalfWeights(LoopModel model) => Array.Exists(model.Parameters, static weights => weights.ElementSize == 2);

    private string PrefixOf(LoopModel model)
    {
        int index = job.Models.IndexOf(model.Module);
        return index == 0 ? "" : $"model-{index + 1}.";
    }

    private void StopWithUncountedSteps()
    {
        Trace.Obstacle = "the program's steps are in a loop of its own, which the check cannot cut short: iterate over "
            + "loop.Batches(loader), or count the steps with loop.Steps(n)";
        Stop(lastStep: step);
    }

    /// <summary>Gives the weights a fixed change, in place of the update that was undone.</summary>
    private void EndUpdate(IEnumerable<Parameter> changed)
    {
        // The weights grow and shrink by up to a tenth.
        double factor = 1 + (0.01 * Math.Cos(0.1 * step));
        if (plan.IsControl && step == 1) factor *= Nudge;
        using (no_grad())
        {
            foreach (Parameter weights in changed) weights.mul_(factor);
        }

        hasJustStepped = true;
        sinceLastStep.Restart();
        if (job.Position.Current.Depth > 0) return;

        // Any step may be the last one before the code that must not run.
        Trace.Obstacle = "the program steps outside the loop's Epochs, Steps and Batches, where it cannot resume: count the steps with "
            + "loop.Steps(n), and instead of creating a second DistributedLoop, call loop.Add(model2, optimizer2)";
        Stop(lastStep: step);
    }

    // One checkpoint is enough, and a large model's further ones could fill the disk.
    private void StopSaving()
    {
        job.Checkpoints = job.Checkpoints! with { EverySteps = null };
        job.Generation.State!.Trainer.Checkpoints.Options = job.Checkpoints;
    }

    private void WriteTrace(long lastStep)
    {
        Trace.LastStep = lastStep;
        Trace.Write(plan.Folder, job.Group.Rank);
    }

    private void Stop(long lastStep)
    {
        if (step == 0) Trace.FirstStep = job.Generation.Steps;
        Trace.HasSaved |= job.Generation.Checkpoints?.Latest is not null;
        WriteTrace(lastStep);
        try
        {
            job.Group.Barrier();
        }
        catch (PeerLostException)
        {
            // That rank has passed the barrier, and has exited.
        }

        plan.Exit();
    }
}
