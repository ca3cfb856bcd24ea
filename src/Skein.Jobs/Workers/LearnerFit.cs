using System.Diagnostics;
using Skein.Core.Chaos;
using Skein.Jobs.Results;
using Skein.Training.Elastic;
using Skein.Training.Loop;
using Skein.Training.Strategies;
using Skein.Training.Telemetry;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Workers;

/// <summary>Fits a task's model with its <see cref="ILearner"/>: records the steps, saves the state, and stops it.</summary>
internal sealed class LearnerFit(Worker worker, JoinedStrategy job, string? run) : WorkerFit(worker, job, run)
{
    private readonly List<float> losses = [];
    private FitControl control = null!;
    private TrainingCheckpoints? checkpoints;
    private EmergencyCheckpoint? emergency;
    private CheckpointTotals tally = new(0, default, null);
    private FitTeams? teams;
    private LearnerState? reached;
    private TrainingReport? report;
    private bool hasState;
    private bool hasOwnCheckpoints;
    private long step;
    private long? keptSteps;
    private long savedBytes;

    public override TrainingReport? Report => report;

    public override long Steps => Volatile.Read(ref step);

    public override bool HasState => hasState;

    public override TrainingCheckpoints? Checkpoints => checkpoints;

    public override EmergencyCheckpoint? Emergency => emergency;

    private Strategy Strategy => Job.Strategy;

    private TimeSpan CollectiveTime => Strategy.CollectiveTime + teams!.CollectiveTime;

    private TrainingPosition Position => new() { TotalSteps = step, TotalSamples = step * Data.Rows };

    public static Task<LearnerFit> JoinAsync(Worker worker, CancellationToken cancellationToken) =>
        JoinAsync(worker, null, static (joined, job, run) => new LearnerFit(joined, job, run), cancellationToken);

    public override async Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken)
    {
        control = supervision.Control;
        await using ProcessGroup? alone = Worker.Group is null ? await CreateGroupOfOneAsync(cancellationToken) : null;
        ProcessGroup group = Worker.Group ?? alone!;
        using TrainingCheckpoints opened = OpenCheckpoints(supervision);
        byte[]? state = Resume(supervision.State);
        using FitTeams formed = teams = FitTeams.Split(group, Worker.FitWorkers ?? group.WorldSize);
        using ILearner learner = CreateLearner(state, cancellationToken);

        supervision.Log?.Begin(Position);
        Recording.Start(FitPlans.Describe(learner, Worker), Position, supervision.Log?.Current);
        opened.ReplaceEarlierRun(Position);
        Progress?.Start();
        long firstStep = step;
        long began = Stopwatch.GetTimestamp();
        TimeSpan waitedBefore = CollectiveTime;
        FitEnd? end = Learn(learner, supervision, cancellationToken);
        if (end is null) return false;

        TrainingReport ended = Describe(end.Value, step - firstStep, Stopwatch.GetElapsedTime(began), CollectiveTime - waitedBefore);
        long? saved = opened.StoredStep == step ? step : null;
        if (end == FitEnd.Cancellation) throw new TrainingCanceledException("training was cancelled", ended, saved, cancellationToken);

        // The last pass of some learners is as long as a scoring, and may outlast the grace period of a SIGTERM.
        supervision.HoldFinishedFit();
        Options.Context.Phases.Enter(JobPhase.Score);
        learner.Finish();
        StopCause = learner.StopCause;
        keptSteps = learner.IsFinished ? learner.KeptSteps : null;
        TeamBytes = formed.BytesSent;
        report = ended;
        return true;
    }

    public override FitSnapshot? Capture(Exception? cause) => reached?.ToSnapshot();

    public override Task<(double? Length, double? Loss)> MeasureFoldAsync(CancellationToken cancellationToken) =>
        Task.FromResult<(double?, double?)>((keptSteps, null));

    public override Task<SavedModel> SaveAsync(string? folder, ReadingGroup? peers)
    {
        var context = new ScoreContext(Data, Data.Describe(Options.Model), Worker.Model, peers!) { Folds = Worker.Folds };
        return Task.FromResult(SavedModel.Write(Worker, folder, context));
    }

    public override bool HasUnaskedCheckpoints() =>
        (hasOwnCheckpoints && Options.Spec is { CheckpointInterval: null or "off", CheckpointDirectory: null })
        || base.HasUnaskedCheckpoints();

    protected override Task<Func<TrainSummary, TrainSummary>> MeasureModelAsync(CancellationToken cancellationToken) =>
        Task.FromResult<Func<TrainSummary, TrainSummary>>(summary => summary with
        {
            StepUnit = Options.Task.Traits.Learner!.Value.Steps,
            GlobalBatchSize = Data.Rows,
            ParameterCount = Options.Task.CountValues(Worker.Model),
            ResumedFromStep = tally.ResumedFrom,
            CheckpointsWritten = tally.Written,
            CheckpointPauseSeconds = tally.Pause.TotalSeconds,
        });

    protected override Task ThrowIfCanceledAsync(CancellationToken cancellationToken) =>
        control.AllReduceRequests(Strategy.Others, control.Read(cancellationToken)).HasFlag(ControlRequests.Cancel)
            ? throw new OperationCanceledException("the job was cancelled", cancellationToken)
            : Task.CompletedTask;

    // A fold must not take over the flight recorder of its job.
    private async Task<ProcessGroup> CreateGroupOfOneAsync(CancellationToken cancellationToken) => Worker.Fold is null
        ? await ProcessGroup.InitializeAsync(Worker.Place, cancellationToken)
        : (await ProcessGroup.CreateInProcessAsync(1))[0];

    private TrainingCheckpoints OpenCheckpoints(Supervision supervision)
    {
        checkpoints = TrainingCheckpoints.OpenForFit(Saving!, Strategy, Worker.IsSuccessor, isNew: supervision.State is null);
        checkpoints.Order =
            new(Options.Seed, Shuffle: false, Data.Rows, Data.Identity.Checksum) { Preprocessing = Data.Identity.Preprocessing };
        tally = supervision.Log?.Saved ?? tally;
        checkpoints.ContinueInterval(tally);
        emergency = new(Saving!, checkpoints.CreateIndex, []) { Unstored = LearnerState.UnstoredNames };
        return checkpoints;
    }

    /// <summary>Returns the learner's state from the survivors or from a checkpoint; null if it starts from step 0.</summary>
    private byte[]? Resume(TrainingState? surviving)
    {
        if (surviving is not null)
        {
            var kept = LearnerState.Read(surviving);
            step = kept.Step;
            losses.AddRange(kept.Losses);
            return kept.Bytes;
        }

        if (!Saving!.Resumes || checkpoints!.FindCheckpointToResume() is not { } found) return null;
        SavedTensor saved = found.Index.Tensors.FirstOrDefault(static one => one.Name == LearnerState.StoredName)
            ?? throw new InvalidDataException($"{found.Name} is not a checkpoint of the model {Options.Model}");
        // A learner's state belongs to its rows, whichever run saved it.
        checkpoints.Order!.CheckRows(found);
        using Tensor state = empty([.. saved.Shape], uint8);
        checkpoints.Restore(found.State, LearnerState.PartsOf(state), Worker.Model);
        step = found.Index.Step;
        return state.bytes.ToArray();
    }

    private ILearner CreateLearner(byte[]? state, CancellationToken cancellationToken)
    {
        var context = new LearnerContext(Data, Worker.Model, teams!.Everyone, state, cancellationToken)
        {
            Teams = teams,
            Scheduler = Worker.Scheduler ?? new(),
            Cache = Worker.Cache,
        };
        // A learner that reads its own share of the data finds some faults only now.
        ILearner learner = Usage.OfData(() => Options.Task.Fit(context));
        FitWorkers = learner.FitWorkers;
        bool usesFewerWorkers = learner.FitWorkers < FitWorkerSettings.Read(Options.Spec) && !Worker.Timed.IsRecorded;
        if (usesFewerWorkers && Recording.OwnedDirectory is not null)
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, "--fit-workers has no effect, because one thread fits each model of a small table");
        }

        return learner;
    }

    /// <summary>Takes steps until the fit ends, and keeps the state however it ends. Returns null if the ranks have paused.</summary>
    private FitEnd? Learn(ILearner learner, Supervision supervision, CancellationToken cancellationToken)
    {
        double? pause = (Options.Spec.PauseAt * Math.Min(learner.PlannedSteps ?? double.NaN, Worker.MaxSteps ?? long.MaxValue)) - 1e-6;
        ControlRequests agreed = ControlRequests.None;
        supervision.IdleState.Release();
        hasState = true;
        try
        {
            while ((agreed & (ControlRequests.Cancel | ControlRequests.Resize)) == 0 && !IsDone() && !(step >= pause))
            {
                TakeStep(learner, supervision.Log);
                ControlRequests local = control.Read(cancellationToken) | control.ReadPause();
                agreed = control.AllReduceRequests(Strategy.Others, checkpoints!.IsDue ? local | ControlRequests.Save : local);
                checkpoints.IsStopping = agreed.HasFlag(ControlRequests.Cancel);
                if (agreed.HasFlag(ControlRequests.Save) || step % (Saving!.EverySteps ?? learner.CheckpointEvery) == 0) Save(learner);
            }

            bool isPaused = step >= pause && !IsDone();
            if (isPaused) Save(learner);
            checkpoints!.Complete();
            hasOwnCheckpoints = learner is { IsFinished: true, CheckpointEvery: not null };
            if (agreed.HasFlag(ControlRequests.Cancel)) return FitEnd.Cancellation;
            if (agreed.HasFlag(ControlRequests.Resize)) return null;
            return isPaused ? FitEnd.Paused : FitEnd.Epochs;
        }
        finally
        {
            reached = new(learner.Save(), step, [.. losses]);
            tally = checkpoints!.AddTo(tally);
            supervision.Log?.Saved = tally;
        }

        bool IsDone() => learner.IsFinished || step >= Worker.MaxSteps;
    }

    private void TakeStep(ILearner learner, GenerationLog? log)
    {
        InjectedFaults.OfThisProcess.BeforeStep(step + 1, static _ => "no bit, because the model has no replicated parameters");
        long start = Stopwatch.GetTimestamp();
        TimeSpan waited = CollectiveTime;
        float loss = (float)learner.Step();
        if (learner.IsInterrupted) return;
        losses.Add(loss);
        step++;
        log?.EndStep(Position);
        // Beside ranks that only wait, those that fit would look like stragglers.
        if (!teams!.IsFirst) return;

        waited = CollectiveTime - waited;
        TimeSpan computed = Stopwatch.GetElapsedTime(start) - waited;
        var info = new StepInfo(step, 0, loss, Data.Rows, 0, null, computed, waited)
        {
            Phases = new() { Optimizer = computed, Communication = waited },
            OwnSamples = Data.Rows / teams.Size,
        };
        TrainingInstruments.Record(info);
        Recording.Add(info, learner.ValidationLoss is { } held ? new(step, 0, new(held, null, 0), held, learner.KeptSteps == step) : null);
        Progress?.Show(info, learner.ValidationLoss);
    }

    private void Save(ILearner learner)
    {
        using Tensor state = tensor(learner.Save());
        // Other fits may have finished beside the interrupted one.
        if (learner.IsInterrupted && state.numel() > savedBytes) checkpoints!.AllowRewrite();
        savedBytes = state.numel();
        // A blend has no loss until its first member has finished.
        bool hasDiverged = losses.Exists(float.IsFinite) && !float.IsFinite(losses[^1]);
        checkpoints!.Save(() => LearnerState.PartsOf(state), new() { TotalSteps = step }, hasDiverged);
    }

    private TrainingReport Describe(FitEnd end, long stepsTaken, TimeSpan wall, TimeSpan waited)
    {
        // A team and the heartbeats beside it can wait at the same time.
        if (waited > wall) waited = wall;
        return new()
        {
            Steps = step,
            Epochs = 1,
            Samples = stepsTaken * Data.Rows,
            TrainLoss = losses.LastOrDefault(float.NaN),
            LossHistory = losses,
            End = end,
            WallTime = wall,
            ComputeTime = wall - waited,
            CommunicationTime = waited,
        };
    }
}
