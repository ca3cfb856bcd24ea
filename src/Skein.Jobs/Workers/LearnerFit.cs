using System.Diagnostics;
using Skein.Collectives;
using Skein.Collectives.Chaos;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Telemetry;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Takes the trainer's place for a task without gradients: records its learner's steps, saves its state, and stops it.</summary>
internal sealed class LearnerFit(
    ILearnerTask task, Worker worker, Strategy strategy, RunRecording recording, TrainProgress? progress, CheckpointOptions saving)
{
    private const string StateKind = "learner";

    private readonly CheckpointRequest request = new();
    private TrainingCheckpoints? checkpoints;
    private bool areCheckpointsSpent;

    /// <summary>Saves after the current step. Thread-safe.</summary>
    public void RequestCheckpoint() => request.Set();

    /// <summary>Learns to the end, or to <c>--max-steps</c>. All workers call it.</summary>
    /// <exception cref="TrainingCanceledException">Any rank was cancelled.</exception>
    public async Task<TrainingReport> RunAsync(TrainingData data, CancellationToken cancellationToken)
    {
        await using ProcessGroup? alone = worker.Group is null ? await ProcessGroup.InitializeAsync(worker.Place, cancellationToken) : null;
        return Run(data, worker.Group ?? alone!, null, cancellationToken)!;
    }

    /// <summary>Learns with one group; returns null if an elastic job must first let new ranks in.</summary>
    /// <exception cref="TrainingCanceledException">Any rank was cancelled.</exception>
    public TrainingReport? Run(TrainingData data, ProcessGroup group, ElasticLearner? elastic, CancellationToken cancellationToken)
    {
        (JobSpec spec, LearnerState? kept) = (worker.Options.Spec, elastic?.Kept);
        using TrainingCheckpoints held = checkpoints =
            TrainingCheckpoints.Begin(saving, strategy, isSuccessor: elastic?.Log.IsFirst == false, isNew: kept is null);
        held.Order = SampleOrder.Of(data.Train, data.Train.Count, worker.Options.Seed, shuffle: false);
        using ILearner learner = Start(new(
            DataChoice.ValuesOf(spec), worker.Model, data, group, recording.OwnedDirectory,
            kept?.State ?? (saving.Resumes ? Restore() : null), cancellationToken));
        long step = kept?.Step ?? held.ResumedFrom ?? 0, first = step;
        double? pause = (spec.PauseAt * Math.Min(learner.PlannedSteps ?? double.NaN, worker.MaxSteps ?? long.MaxValue)) - 1e-6;
        elastic?.Log.Begin(PositionAt(step));
        recording.Start(PositionAt(step), elastic?.Log.Current);
        progress?.Start();
        (long start, TimeSpan waited) = (Stopwatch.GetTimestamp(), strategy.CollectiveTime);
        List<float> losses = [.. kept?.Losses ?? []];
        (bool stops, bool resizes) = (false, false);
        try
        {
            while (!stops && !resizes && !IsDone() && !(step >= pause))
            {
                losses.Add(TakeStep(learner, step + 1));
                step++;
                elastic?.Log.EndStep(PositionAt(step));
                // A SIGTERM requests its checkpoint before it cancels, so they are read in the other order.
                int isCancelled = cancellationToken.IsCancellationRequested ? 1 : 0;
                CheckpointRequest asked = elastic?.Request ?? request;
                double[][] wishes = strategy.Gather([isCancelled, asked.IsSet ? 1 : 0, elastic?.Log.HasNewcomers == true ? 1 : 0]);
                (stops, resizes) = (wishes.Any(static rank => rank[0] > 0), wishes.Any(static rank => rank[2] > 0));
                bool isRequested = wishes.Any(static rank => rank[1] > 0);
                if (isRequested || step % (saving.EverySteps ?? learner.CheckpointEvery) == 0) Save(learner, step);
                if (wishes[strategy.Rank][1] > 0 && !stops) asked.Clear();
            }

            if (step >= pause && !IsDone()) Save(learner, step);
            held.Complete();
            areCheckpointsSpent = learner is { IsFinished: true, CheckpointEvery: not null }
                && spec is { CheckpointEvery: null, CheckpointDirectory: null, ResumeFrom: null, Keep: null, KeepEvery: null };
        }
        finally
        {
            elastic?.Kept = new(learner.Save(), step, [.. losses]);
        }

        if (resizes && !stops) return null;
        (TimeSpan wall, waited) = (Stopwatch.GetElapsedTime(start), strategy.CollectiveTime - waited);
        if (!stops) learner.Finish();
        var report = new TrainingReport
        {
            Steps = step,
            Epochs = 1,
            Samples = (step - first) * data.Train.Count,
            TrainLoss = losses.LastOrDefault(float.NaN),
            LossHistory = losses,
            WallTime = wall,
            ComputeTime = wall - waited,
            CommunicationTime = waited,
        };
        if (step >= pause && !IsDone()) report = report with { End = FitEnd.Paused };
        long? saved = held.Stored == step ? step : null;
        return stops ? throw new TrainingCanceledException("training was cancelled", report, saved, cancellationToken) : report;

        bool IsDone() => learner.IsFinished || step >= worker.MaxSteps;

        TrainingPosition PositionAt(long steps) => new() { TotalSteps = steps, TotalSamples = steps * data.Train.Count };
    }

    /// <summary>Returns the summary with the checkpoint statistics.</summary>
    public TrainSummary AddTo(TrainSummary summary) => summary with
    {
        ParameterCount = ICountedModel.Count(worker.Model),
        ResumedFromStep = checkpoints!.ResumedFrom,
        CheckpointsWritten = checkpoints.Written,
        CheckpointPauseSeconds = checkpoints.Pause.TotalSeconds,
    };

    /// <summary>Once the model is saved, deletes the checkpoints that nobody asked for. They would block the next run there.</summary>
    public void DiscardCheckpoints()
    {
        if (areCheckpointsSpent) checkpoints!.DeleteAll();
    }

    // A learner that shards its own data finds some faults only now.
    private ILearner Start(LearnerContext context)
    {
        try
        {
            return task.Start(context);
        }
        catch (InvalidDataException error) when (context.Data.Train is OpaqueRows)
        {
            throw new UsageException(error.Message);
        }
    }

    private void Save(ILearner learner, long step)
    {
        using Tensor state = tensor(learner.Save());
        checkpoints!.Save(() => [new(StateKind, "", state, Placement.Whole(state.shape))], new() { TotalSteps = step });
    }

    private byte[]? Restore()
    {
        if (checkpoints!.Find() is not { } found) return null;
        SavedTensor saved = found.Index.Tensors.FirstOrDefault(static one => one.Name == StateTensor.NameOf(StateKind))
            ?? throw new InvalidDataException($"{found.Name} is not a checkpoint of the model {worker.Options.Model}");
        using Tensor state = empty([.. saved.Shape], uint8);
        checkpoints.Take(found.State, [new(StateKind, "", state, Placement.Whole(state.shape))], worker.Model);
        return state.bytes.ToArray();
    }

    private float TakeStep(ILearner learner, long step)
    {
        InjectedFaults.OfThisProcess.BeforeStep(step, static _ => "no bit, because the model has no replicated parameters");
        (long start, TimeSpan waited) = (Stopwatch.GetTimestamp(), strategy.CollectiveTime);
        float loss = (float)learner.Step();
        waited = strategy.CollectiveTime - waited;
        TimeSpan computed = Stopwatch.GetElapsedTime(start) - waited;
        var info = new StepInfo(step, 0, loss, worker.Data.Count, 0, null, computed, waited)
        {
            Phases = new() { Optimizer = computed, Communication = waited },
            OwnSamples = worker.Data.Count / strategy.WorldSize,
        };
        TrainingInstruments.Record(info);
        recording.Add(info, learner.ValidationLoss is { } held ? new(step, 0, new(held, null, 0), held, learner.KeptSteps == step) : null);
        progress?.Show(info, learner.PlannedSteps, learner.ValidationLoss);
        return loss;
    }
}

/// <summary>A request for a checkpoint, which stands until one has been saved. Thread-safe.</summary>
internal sealed class CheckpointRequest
{
    private volatile bool isSet;

    public bool IsSet => isSet;

    public void Set() => isSet = true;

    public void Clear() => isSet = false;
}
