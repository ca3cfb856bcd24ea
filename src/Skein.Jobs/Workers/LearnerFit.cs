using System.Diagnostics;
using Skein.Collectives;
using Skein.Collectives.Chaos;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Takes the trainer's place for a task without gradients: records its learner's steps, saves its state, and stops it.</summary>
internal sealed class LearnerFit(ILearnerTask task, Worker worker, Strategy strategy, RunRecording recording, CheckpointOptions saving)
{
    private const string StateKind = "learner";

    private TrainingCheckpoints? checkpoints;
    private int isRequested;

    /// <summary>Saves after the current step. Thread-safe.</summary>
    public void RequestCheckpoint() => Volatile.Write(ref isRequested, 1);

    /// <summary>Learns to the end, or to <c>--max-steps</c>. All workers call it.</summary>
    /// <exception cref="TrainingCanceledException">Any rank was cancelled.</exception>
    public async Task<TrainingReport> RunAsync(TrainingData data, CancellationToken cancellationToken)
    {
        await using ProcessGroup? alone = worker.Group is null ? await ProcessGroup.InitializeAsync(worker.Place, cancellationToken) : null;
        using TrainingCheckpoints held = checkpoints = TrainingCheckpoints.Begin(saving, strategy, isSuccessor: false, isNew: true);
        held.Order = SampleOrder.Of(data.Train, data.Train.Count, worker.Options.Seed, shuffle: false);
        using ILearner learner = task.Start(new(
            DataChoice.ValuesOf(worker.Options.Spec), worker.Model, data, worker.Group ?? alone!, recording.OwnedDirectory,
            saving.Resumes ? Restore() : null, cancellationToken));
        recording.Begin();
        (long start, TimeSpan waited) = (Stopwatch.GetTimestamp(), strategy.CollectiveTime);
        List<float> losses = [];
        long step = held.ResumedFrom ?? 0;
        bool stops = false;
        while (!stops && !learner.IsFinished && step < (worker.MaxSteps ?? long.MaxValue))
        {
            losses.Add(TakeStep(learner, ++step));
            // A SIGTERM requests its checkpoint before it cancels, so they are read in the other order.
            int isCancelled = cancellationToken.IsCancellationRequested ? 1 : 0;
            double[][] wishes = strategy.Gather([isCancelled, Interlocked.Exchange(ref isRequested, 0)]);
            stops = wishes.Any(static rank => rank[0] > 0);
            if (step % saving.EverySteps == 0 || wishes.Any(static rank => rank[1] > 0)) Save(learner, step);
        }

        held.Complete();
        (TimeSpan wall, waited) = (Stopwatch.GetElapsedTime(start), strategy.CollectiveTime - waited);
        var report = new TrainingReport
        {
            Steps = step,
            Epochs = 1,
            Samples = (long)losses.Count * data.Train.Count,
            TrainLoss = losses.LastOrDefault(float.NaN),
            LossHistory = losses,
            WallTime = wall,
            ComputeTime = wall - waited,
            CommunicationTime = waited,
        };
        long? saved = held.Stored == step ? step : null;
        return stops ? throw new TrainingCanceledException("training was cancelled", report, saved, cancellationToken) : report;
    }

    /// <summary>Returns the summary with the checkpoint statistics.</summary>
    public TrainSummary AddTo(TrainSummary summary) => summary with
    {
        ResumedFromStep = checkpoints!.ResumedFrom,
        CheckpointsWritten = checkpoints.Written,
        CheckpointPauseSeconds = checkpoints.Pause.TotalSeconds,
    };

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
        recording.Add(new StepInfo(step, 0, loss, worker.Data.Count, 0, null, Stopwatch.GetElapsedTime(start) - waited, waited));
        if (strategy.IsMain) JobHost.Report(new(step, loss));
        return loss;
    }
}
