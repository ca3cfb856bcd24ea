using System.Text.Json.Nodes;

namespace Skein.Jobs.Tuning.Trials;

/// <summary>Evaluates the trials of a study. Thread-safe.</summary>
/// <param name="metric">The name of what it measures.</param>
/// <param name="maximizes">Whether more is better.</param>
internal abstract class TrialRunner(string metric, bool maximizes)
{
    public const string Maximize = "maximize";

    public string Metric => metric;

    public bool Maximizes => maximizes;

    public string Direction => maximizes ? Maximize : "minimize";

    /// <summary>The job whose options the trials vary; null for a function.</summary>
    public virtual JobSpec? Job => null;

    /// <summary>Whether a job may exist outside the study's folder, so that the journal must outlive an error.</summary>
    public virtual bool HasSubmitted => false;

    /// <summary>The new trial for <see cref="StudyResult.Defaults"/>; null if they are not to be scored.</summary>
    public Trial? Defaults { get; set; }

    /// <summary>Returns a key that trials share if their values can be compared before they have completed.</summary>
    public virtual object? GetBracket(Trial trial) => null;

    /// <summary>Adds the runner's settings to the first line of a journal.</summary>
    public virtual void AddTo(JsonObject header) { }

    /// <summary>Receives the study's journal, before any trial is located or run.</summary>
    public virtual void Open(StudyJournal journal) { }

    /// <summary>Returns a trial with its run directory, if it has one.</summary>
    public virtual Trial Locate(Trial trial) => trial;

    /// <summary>Refuses a new trial whose folder holds another study's run.</summary>
    /// <exception cref="UsageException">It does.</exception>
    public virtual void CheckUnused(Trial trial) { }

    /// <summary>Runs a trial up to its budget, and returns its new state. An exception ends the study.</summary>
    /// <param name="trial">The trial.</param>
    /// <param name="isInterrupted">Whether an earlier tuner has begun this rung.</param>
    /// <param name="cancellationToken">Stops the trial.</param>
    public abstract Task<Trial> RunAsync(Trial trial, bool isInterrupted, CancellationToken cancellationToken);

    /// <summary>Returns a trial with the value of the rung that it has just reached.</summary>
    protected Trial Measured(Trial trial, double value, bool isComplete) => double.IsFinite(value)
        ? trial with { State = isComplete ? TrialState.Completed : TrialState.Paused, Values = [.. trial.Values, value] }
        : trial with { State = TrialState.Diverged, Failure = $"the {metric} is NaN or infinite" };
}

/// <summary>Evaluates trials by calling a function.</summary>
internal sealed class FunctionTrials(Func<Trial, double> objective, bool maximizes) : TrialRunner("value", maximizes)
{
    private readonly Func<Trial, double> objective = objective ?? throw new ArgumentNullException(nameof(objective));

    // On a thread of its own, because the function may block for long.
    public override Task<Trial> RunAsync(Trial trial, bool isInterrupted, CancellationToken cancellationToken) => Task.Factory.StartNew(
        () =>
        {
            try
            {
                return Measured(trial, objective(trial), isComplete: trial.Budget >= 1);
            }
            catch (Exception error) when (error is not OperationCanceledException || !cancellationToken.IsCancellationRequested)
            {
                return trial with { State = TrialState.Failed, Failure = error.Message };
            }
        },
        cancellationToken, TaskCreationOptions.LongRunning, TaskScheduler.Default);
}
