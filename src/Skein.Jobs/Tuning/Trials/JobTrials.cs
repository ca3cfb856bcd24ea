using System.Text.Json.Nodes;
using Skein.Core;
using Skein.Data.Migrations;
using Skein.Jobs.Migrations;
using Skein.Workloads.Migrations;

namespace Skein.Jobs.Tuning.Trials;

/// <summary>Evaluates trials as <c>skein train</c> jobs, one job per rung. Subclasses decide where a job runs.</summary>
/// <remarks>
/// Models learn at different speeds, so only trials of the same <c>--model</c> compete for promotion, and the best of each is trained to
/// the end. A promoted trial ends with exactly the weights of an uninterrupted run. Parameter servers with <c>--balance</c> cannot pause,
/// so their studies default to <c>--scheduler none</c>. Ctrl-C and SIGTERM stop the trials with a checkpoint.
/// The study stops after 6 attempts of a trial whose node, job or storage fails. After 50 preemptions, each further one uses up an attempt.
/// A trial is restarted twice after SIGKILL or a lost worker, and then fails. A busy or unreachable cluster is retried until one hour after
/// the study's other jobs have ended, or for one minute if it has accepted none. A study searches at most 64 options.
/// </remarks>
internal abstract class JobTrials(JobTuner tuner, Study study, JobSpec spec, TuningMetric metric, StudyData data)
    : TrialRunner(metric.Name, metric.Maximizes)
{
    private const int MaxUnclear = 3, MaxLosses = 6, MaxPreemptions = 50;

    private readonly string? shared = Absolute(tuner.TrialDirectory);

    // The rules with which the study began, if they are no longer the default. Others would score its new trials on other rows.
    private int? earlierRules;

    // That of the first value, which all others must have too.
    private string? unit;

    public override JobSpec Job => spec;

    /// <summary>The resolved values with which the study began. They keep a later version's trials comparable with the others.</summary>
    public string? Resolved { get; set; }

    protected JobTuner Tuner => tuner;

    protected Study Study => study;

    /// <summary>The study's identity; null for one that has stored none, whose folders and jobs keep their names.</summary>
    protected string? Id { get; private set; }

    /// <summary>Whether the user has been warned that this resumed study's values cannot be compared.</summary>
    public bool AllowsMixedUnits { get; set; }

    protected Retry Backoff { get; } = new(tuner.FirstPause, tuner.FirstPause * 30);

    public override void AddTo(JsonObject header)
    {
        header[StudyFiles.TrialDirectoryKey] = Movable(shared);
        header[StudyHeader.CheckpointDirectoryKey] = Movable(Absolute(spec.CheckpointDirectory));
        header[StudyHeader.DataKey] = data.ToJson();
        header[StudyHeader.DataRulesKey] = DataRuleSet.LatestVersion;
        header[StudyHeader.ResolvedKey] = Resolved ?? "";
        header[StudyHeader.RefitKey] = true;
    }

    public override void Open(StudyJournal journal)
    {
        unit = journal.Trials.FirstOrDefault(static trial => trial.Unit is not null)?.Unit;
        Id = StudyHeader.IdOf(journal.Header);
        if (DataChoice.NamesData(spec)) earlierRules = DataRules.OfStudy(journal.Header);
        Resolved = (string?)journal.Header[StudyHeader.ResolvedKey] ?? EarlierPlans.Unrecorded;
        if (journal.Header[StudyHeader.RefitKey] is null && spec.Target is not null) Resolved += $",{EarlierPlans.SplitOfStudy}";
        if (journal.Trials.Count == 0) return;
        foreach (string path in data.Unverifiable(journal.Header[StudyHeader.DataKey] as JsonObject))
        {
            Messages.Warn(NoticeCode.ResumedStudy,
                $"this study has no checksum of {path} to compare with; if the data has changed, start a new study");
        }
    }

    // After a ninth of their rounds, trees are nearly done, whereas a network that will beat them has hardly begun.
    public override object? GetBracket(Trial trial) =>
        trial.Parameters.FirstOrDefault(static parameter => JobOption.Find(parameter.Key)?.Name == "--model").Value;

    public override Trial Locate(Trial trial) =>
        trial with { RunDirectory = StudyFiles.TrialFolder(shared ?? study.Directory!, shared is null ? null : Id, trial.Number) };

    // A copy of a study has the same identity, and a stored study may have none.
    public override void CheckUnused(Trial trial)
    {
        if (!IsLocal(trial.RunDirectory!) || !File.Exists(Path.Combine(trial.RunDirectory!, RunFiles.Job))) return;
        throw new UsageException($"{trial.RunDirectory} holds a run that is not this study's: move it away, and pass --resume");
    }

    /// <exception cref="IOException">The environment keeps failing. The trial stays running, so a resumed study continues it.</exception>
    public override async Task<Trial> RunAsync(Trial trial, bool isInterrupted, CancellationToken cancellationToken)
    {
        JobSpec job;
        try
        {
            job = trial.ApplyTo(spec with { DataRules = earlierRules }) with
            {
                RunDirectory = trial.RunDirectory,
                Resolved = Resolved is "" ? null : Resolved,
                CheckpointDirectory = spec.CheckpointDirectory is { } root ? StudyFiles.TrialFolder(root, Id, trial.Number) : null,
                Resume = isInterrupted || trial.Values.Count > 0,
                PauseAt = trial.Budget < 1 ? trial.Budget : null,
            };
            job.Validate();
        }
        catch (UsageException error)
        {
            return trial with { State = TrialState.Failed, Failure = error.Message };
        }

        (TrainSummary? summary, string? failure, FailureCause cause) =
            await TrainDespiteLossesAsync(trial, job, isInterrupted, cancellationToken);
        if (summary is not null) return Score(trial with { Steps = summary.Steps }, summary);
        failure ??= $"the job ended without writing {RunFiles.Summary}";
        return trial with
        {
            State = cause == FailureCause.Divergence ? TrialState.Diverged : TrialState.Failed,
            Failure = failure,
            Steps = Math.Max(trial.Steps, LastStep(trial.RunDirectory!)),
        };
    }

    /// <summary>Runs one job, or follows the one that an earlier tuner has left if the trial <paramref name="isInterrupted"/>.</summary>
    protected abstract Task<JobEnd> TrainAsync(Trial trial, JobSpec job, bool isInterrupted, CancellationToken cancellationToken);

    /// <summary>Returns the summary in a job's directory, unless it is that of an earlier rung.</summary>
    protected static TrainSummary? FindSummary(JobSpec job) =>
        IsLocal(job.RunDirectory!) && TrainSummary.Read(job.RunDirectory!) is { } summary
        && (summary.PausedAt ?? job.PauseAt) == job.PauseAt
            ? summary
            : null;

    protected static bool IsLocal(string path) => LocalPath.SchemeOf(path) is null;

    // The check before the study cannot know the units of data that only the nodes read.
    private Trial Score(Trial trial, TrainSummary summary)
    {
        string? own = summary.Units?.GetValueOrDefault(metric.Name);
        string? first = Interlocked.CompareExchange(ref unit, own, null);
        if (own is null || first is null || own == first || AllowsMixedUnits)
        {
            return Measured(trial with { Unit = own }, metric.ValueIn(summary), summary.PausedAt is null);
        }

        string problem = $"the {metric.Name} of {trial.Title} ({own}) is not comparable with that of the earlier trials ({first}): start a "
            + "study with a --metric that they share";
        return trial.IsDefaults ? trial with { State = TrialState.Failed, Failure = problem } : throw new UsageException(problem);
    }

    /// <summary>Resumes a job until it ends for a reason of its own.</summary>
    private Task<JobEnd> TrainDespiteLossesAsync(Trial trial, JobSpec job, bool isInterrupted, CancellationToken cancellationToken)
    {
        (int unclear, int losses, int preemptions) = (0, 0, 0);
        return Backoff.RunAsync(AttemptAsync, ShouldRetry, cancellationToken);

        async Task<JobEnd> AttemptAsync()
        {
            if (data.FindChange() is { } changed) throw StudyData.Changed(changed);
            // The job may have ended just before its tuner was killed, or its cluster may have forgotten it.
            JobEnd end = job.Resume && FindSummary(job) is { } summary
                ? new(summary)
                : await TrainAsync(trial, job, isInterrupted, cancellationToken);
            if (end.Summary is null) cancellationToken.ThrowIfCancellationRequested();
            // A job may wait in a queue for hours before it reads its data.
            if (data.FindChange() is { } read) throw StudyData.Changed(read, trial);
            if (end.IsFinal) return end;
            if (end.Cause == FailureCause.Unclear && ++unclear == MaxUnclear) return end;
            if (end.Cause == FailureCause.Preemption && ++preemptions < MaxPreemptions) losses--;
            throw new IOException(end.Failure);
        }

        bool ShouldRetry(Exception error, int attempts)
        {
            if (error is not IOException) return false;
            if (++losses == MaxLosses)
            {
                throw new IOException(
                    $"the study was stopped, because {trial.Title} was interrupted {attempts} times: {error.Message}. It does not "
                    + "count as failed: fix the cause, and continue with --resume", error);
            }

            Messages.Report($"{trial.Title} was interrupted, and will resume: {error.Message}");
            (job, isInterrupted) = (job with { Resume = true }, false);
            return true;
        }
    }

    // A folder inside the study moves with it.
    private string? Movable(string? folder) =>
        folder is not null && IsLocal(folder) && Path.GetRelativePath(study.Directory!, folder).Replace('\\', '/') is var relative
        && !Path.IsPathRooted(relative) && relative.Split('/')[0] != ".."
            ? relative
            : folder;

    private static string? Absolute(string? folder) => folder is null ? null
        : IsLocal(folder) ? Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder))
        : folder.TrimEnd('/');

    private static long LastStep(string directory)
    {
        string metrics = Path.Combine(directory, RunFiles.Metrics);
        return IsLocal(directory) && File.Exists(metrics) && RunReader.ReadLastSteps(metrics) is [.., { Step: { } step }] ? step : 0;
    }
}
