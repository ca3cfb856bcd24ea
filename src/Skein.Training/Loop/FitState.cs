using Skein.Core;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Loop.Sources;
using Skein.Training.Reports;
using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// The state of one fit, which the training loop and its callbacks share. It also synchronizes the ranks' requests to stop, save or resize,
/// so that all ranks act on a request after the same step.
/// </summary>
/// <remarks>
/// Requests are rare, so they are synchronized in two stages:
/// <list type="number">
/// <item>Before each step, the loop calls <see cref="ReadLocalRequests"/>. The step's all-reduce carries only one <em>stop flag</em>, which
/// says whether any rank has a request.</item>
/// <item>If that flag is set, all ranks call <see cref="SynchronizeRequests"/>, which all-reduces the requests themselves, and sets
/// <see cref="End"/>, <see cref="IsSaveDue"/> and <see cref="IsResizing"/>.</item>
/// </list>
/// </remarks>
internal sealed class FitState(
    TrainerState trainer, int epochs, FitProgress progress, FitTally tally, StepClock clock, CancellationToken cancellationToken)
    : FitContext
{
    private volatile bool isStopRequested;
    private (int Epochs, long? Steps) plan = (epochs, progress.PlannedSteps);
    private bool hasNewcomers;
    private bool mustFail;

    /// <summary>The state that outlives the fit.</summary>
    public TrainerState Trainer => trainer;

    public FitTally Tally => tally;

    public StepClock Clock => clock;

    public CancellationToken CancellationToken => cancellationToken;

    /// <summary>
    /// The token that cancels an evaluation on all ranks. An asynchronous worker that the fit can continue without has no such token, and
    /// leaves the job after its next step instead.
    /// </summary>
    public CancellationToken EvaluationToken => Strategy.Queue?.Elastic is { IsDispensable: true } ? default : cancellationToken;

    /// <summary>The built-in and the user's callbacks, in calling order.</summary>
    public ITrainerCallback[] Callbacks { get; set; } = [];

    /// <summary>The validation results; null without validation.</summary>
    public FitEvaluations? Evaluations { get; init; }

    /// <summary>Holds the best model; null without validation.</summary>
    public ConsensusModel? ConsensusModel { get; init; }

    /// <summary>The predicted time of a step; null without a prediction.</summary>
    public TimeSpan? PlannedStepTime { get; init; }

    /// <summary>Whether the fit may pause so that new ranks can join.</summary>
    public bool MayResize { get; init; }

    public int CompletedEpochs { get; set; } = progress.CompletedEpochs;

    /// <summary>The reason that the fit ends early; null while it continues. The same on all ranks.</summary>
    public FitEnd? End { get; set; }

    /// <summary>
    /// The total step count that training had reached when a failure moved the position back; null without such a failure.
    /// </summary>
    public long? RewoundFrom { get; set; }

    /// <summary>Whether all ranks save a checkpoint at the next step boundary.</summary>
    public bool IsSaveDue { get; set; }

    /// <summary>
    /// An error in this rank's data, such as a damaged sample, that is thrown only after all ranks have saved a checkpoint; see
    /// <see cref="Dataset{TBatch}.DeferredError"/>.
    /// </summary>
    public Exception? DeferredError { get; set; }

    /// <summary>The last step, while its numbers are still on a GPU; otherwise null.</summary>
    public LateReport? Unsettled { get; set; }

    /// <summary>Whether the fit pauses so that the ranks can re-form their process group with new ranks.</summary>
    public bool IsResizing => hasNewcomers && End is null;

    public bool IsRunning => End is null && !hasNewcomers;

    public bool IsStopRequested => isStopRequested;

    public override nn.Module Model => trainer.Model;

    public override optim.Optimizer Optimizer => trainer.Optimizer.Current!;

    public override Strategy Strategy => trainer.Strategy;

    public override TrainingPosition Position => trainer.Position;

    public override long Steps => Position.TotalSteps - progress.StepsBefore;

    public override int Epochs => plan.Epochs;

    public override long? PlannedSteps => plan.Steps;

    public override ExtraState ExtraState => trainer.Extra;

    public override IReadOnlyDictionary<string, double> Metrics => trainer.Metrics.Values;

    internal override long? ScheduledSteps => (trainer.Budget?.LastStep - progress.StepsBefore) ?? PlannedSteps;

    internal override bool SkipsNextStep => trainer.SkippedSteps.Contains(Position.TotalSteps + 1);

    internal override TrainingGeneration? Generation => trainer.Membership?.Generation;

    internal override (long Step, string Place)? Saved =>
        trainer.Checkpoints is { SavedStep: { } step, Options: { } options } ? (step, options.Storage.Name) : null;

    public override void Log(string name, double value) => trainer.Metrics.Set(name, value);

    public override void RequestStop() => isStopRequested = true;

    public override void Pause()
    {
        if (End is null) (End, IsSaveDue) = (FitEnd.Paused, true);
    }

    /// <summary>Reports the last step now, if the host has run ahead of it.</summary>
    /// <exception cref="DivergenceException">That step has diverged.</exception>
    public void Settle()
    {
        LateReport? report = Unsettled;
        Unsettled = null;
        report?.Deliver(this);
    }

    /// <summary>Sets the fit's length, which a custom loop knows only at its first step.</summary>
    public void Plan(int allEpochs, long? steps) => plan = (allEpochs, steps);

    /// <summary>
    /// Returns this rank's requests, including a save that is due by the clock. Without checkpoints, it never requests a save.
    /// </summary>
    public ControlRequests ReadLocalRequests()
    {
        ControlRequests requests = trainer.Control.Read(cancellationToken);
        if (MayResize) requests |= trainer.Control.ReadPause();
        if (isStopRequested) requests |= ControlRequests.Finish;
        if (DeferredError is not null) requests |= ControlRequests.Save | ControlRequests.Fail;
        if (trainer.Checkpoints.Current is not { } checkpoints) return requests & ~ControlRequests.Save;
        return checkpoints.IsDue ? requests | ControlRequests.Save : requests;
    }

    /// <summary>All-reduces and applies the ranks' requests, after a step whose stop flag was set. Collective.</summary>
    public void SynchronizeRequests()
    {
        Settle();
        ControlRequests local = ReadLocalRequests();
        ControlRequests combined = trainer.Control.AllReduceRequests(Strategy.Others, local);
        // Whether the workers train asynchronously from a queue of samples, and may join or leave meanwhile.
        bool isElastic = Strategy.Queue?.Elastic is not null;
        // If such a job can continue without this worker, its cancellation is missing from the result, and only this worker stops.
        if (isElastic && local.HasFlag(ControlRequests.Cancel) && !combined.HasFlag(ControlRequests.Cancel))
        {
            trainer.Control.HasLeftJob = true;
            TrainingReport report = Report(Steps, CompletedEpochs, FitEnd.Cancellation);
            throw new TrainingCanceledException($"this worker left the job after step {Steps}", report, null, cancellationToken);
        }

        IsSaveDue = combined.HasFlag(ControlRequests.Save);
        hasNewcomers = combined.HasFlag(ControlRequests.Resize);
        // The local error counts too, because parameter servers do not pass this request on.
        mustFail = combined.HasFlag(ControlRequests.Fail) || DeferredError is not null;
        if (combined.HasFlag(ControlRequests.Cancel)) End = FitEnd.Cancellation;
        else if (combined.HasFlag(ControlRequests.Finish)) End = FitEnd.Requested;
        // Some strategies pass on only the stop flag, not the requests. Without checkpoints or resizing, the flag can only mean a stop.
        else if (trainer.Checkpoints.Current is null && trainer.Membership is null && !isElastic) End = FitEnd.Cancellation;
        else Strategy.ClearStopRequest();
    }

    /// <summary>
    /// If any rank has a <see cref="DeferredError"/>, waits for the requested checkpoint and then throws the error on all ranks.
    /// Collective.
    /// </summary>
    public void ThrowDeferredError()
    {
        if (!mustFail) return;
        trainer.Checkpoints.Current?.Wait();
        IReadOnlyList<string> messages = ValueCollectives.AllGather(Strategy.Others.Groups, DeferredError?.Message ?? "").Values;
        string remoteMessage = messages.FirstOrDefault(static message => message != "") ?? "another rank has met a damaged sample";
        throw DeferredError ?? BadSample.CreateError(remoteMessage);
    }

    public TrainingReport Report(long steps, int completedEpochs, FitEnd end) =>
        tally.Report(steps, completedEpochs) with { End = end, Evaluations = Evaluations?.All ?? [] };

    /// <summary>Returns the state that a resumed fit needs to continue this one.</summary>
    public IEnumerable<StateTensor> State() =>
    [
        .. tally.State(),
        .. Evaluations is null ? [] : (IEnumerable<StateTensor>)[Evaluations.State(), .. ConsensusModel!.State()],
        // A fit that a callback has stopped stays stopped after a resume, unless the number of epochs has changed.
        .. End == FitEnd.Requested ? [StateTensor.OfNumbers(StateKinds.Stopped, [Epochs])] : (StateTensor[])[],
    ];

    /// <summary>Restores the state that <see cref="State"/> has saved.</summary>
    public void Restore(TrainingState saved)
    {
        tally.Restore(saved);
        if (saved.Numbers(StateKinds.Stopped) is [long stopped] && stopped == Epochs) End = FitEnd.Requested;
    }
}
