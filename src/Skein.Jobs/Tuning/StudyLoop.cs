using Skein.Jobs.Status;
using Skein.Jobs.Tuning.Samplers;
using Skein.Jobs.Tuning.Trials;

namespace Skein.Jobs.Tuning;

/// <summary>Runs a study: fills the free slots with promotions and new trials, and journals every change before acting on it.</summary>
internal sealed class StudyLoop(Study study, TrialRunner runner, StudyJournal? journal)
{
    private readonly List<Trial> trials = [.. (journal?.Trials ?? []).Select(runner.Locate)];
    private readonly Dictionary<int, Task<Trial>> running = [];
    private readonly HashSet<string> tried = [.. (journal?.Trials ?? []).Select(static trial => trial.DescribeParameters())];
    private bool isExhausted;
    private volatile int endedTrials = (journal?.Trials ?? []).Count(HasEnded);

    private StudyResult Result => new(runner.Metric, runner.Direction, trials, journal?.Directory);

    /// <exception cref="UsageException">A setting is invalid, or the directory has another study or is in use.</exception>
    public static async Task<StudyResult> RunAsync(Study study, TrialRunner runner, CancellationToken cancellationToken)
    {
        study.Validate();
        cancellationToken.ThrowIfCancellationRequested();
        using StudyJournal? journal = study.Directory is null ? null : StudyJournal.Open(study, StudyHeader.Of(study, runner));
        try
        {
            if (journal is null) return await new StudyLoop(study, runner, null).RunAsync(cancellationToken);
            runner.Open(journal);
            var status = new StatusFile(StatusPlace.OfProcess(journal.Directory));
            return await new StudyLoop(study, runner, journal).RunAndRecordAsync(status, cancellationToken);
        }
        catch (Exception error) when (error is not OperationCanceledException)
        {
            // Such as a cluster that refuses the first job: the corrected command must not find a study in its way.
            if (!runner.HasSubmitted) journal?.DiscardIfUnused();
            throw;
        }
    }

    private static bool HasEnded(Trial trial) => trial.State != TrialState.Running;

    private async Task<StudyResult> RunAndRecordAsync(StatusFile status, CancellationToken cancellationToken)
    {
        using var heartbeat = new StatusHeartbeat(status, () => endedTrials);
        try
        {
            StudyResult result = await RunAsync(cancellationToken);
            if (result.Failure is { } failure) status.Fail(endedTrials, failure, replacesPreviousRun: true);
            else status.Finish(endedTrials, "the study is complete");
            return result;
        }
        catch (OperationCanceledException)
        {
            status.Save(endedTrials);
            throw;
        }
        catch (Exception error)
        {
            status.Fail(endedTrials, Messages.Describe(error), replacesPreviousRun: true);
            throw;
        }
    }

    private async Task<StudyResult> RunAsync(CancellationToken cancellationToken)
    {
        using var stop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        try
        {
            while (true)
            {
                cancellationToken.ThrowIfCancellationRequested();
                while (running.Count < study.Parallel && Next() is { } trial)
                {
                    bool isInterrupted = trials.ElementAtOrDefault(trial.Number)?.State == TrialState.Running;
                    Record(trial);
                    running[trial.Number] = Task.Run(() => runner.RunAsync(trial, isInterrupted, stop.Token), stop.Token);
                }

                if (running.Count == 0) break;
                End(await await Task.WhenAny(running.Values));
            }
        }
        finally
        {
            await stop.CancelAsync();
            await ((Task)Task.WhenAll(running.Values)).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            foreach (Task<Trial> ended in running.Values.Where(static task => task.IsCompletedSuccessfully).ToArray()) End(await ended);
        }

        return Result.Best is null ? Result : Result with { Defaults = await ScoreDefaultsAsync(cancellationToken) };
    }

    private async Task<Trial?> ScoreDefaultsAsync(CancellationToken cancellationToken)
    {
        if (runner.Defaults is not { State: TrialState.Running } planned) return runner.Defaults;
        Trial? earlier = journal!.ReadDefaults();
        Trial trial = runner.Locate(earlier ?? planned);
        if (HasEnded(trial)) return trial;
        if (earlier is null) runner.CheckUnused(trial);
        Messages.Inform("training with the default options, for comparison");
        journal.WriteDefaults(trial);
        trial = await runner.RunAsync(trial, isInterrupted: earlier is not null, cancellationToken);
        journal.WriteDefaults(trial);
        return trial;
    }

    /// <summary>Returns the trial to run next, or null if there is none until a running one ends.</summary>
    private Trial? Next()
    {
        if (trials.Find(trial => trial.State == TrialState.Running && !running.ContainsKey(trial.Number)) is { } interrupted)
        {
            return interrupted;
        }

        return Promote(isEnding: false) ?? Sample() ?? (running.Count == 0 ? Promote(isEnding: true) : null);
    }

    private Trial? Promote(bool isEnding)
    {
        if (study.Scheduler is not { } scheduler) return null;
        Trial? promoted = trials.GroupBy(runner.GetBracket)
            .Select(bracket => scheduler.FindPromotion([.. bracket], Cost, isEnding))
            .FirstOrDefault(static trial => trial is not null);
        return promoted is null ? null : promoted with { State = TrialState.Running, Budget = scheduler.BudgetOf(promoted.Values.Count) };
    }

    private Trial? Sample()
    {
        if (isExhausted || trials.Count >= study.TrialCount) return null;
        IReadOnlyDictionary<string, object>? parameters = Sampling.Next(study, Result, tried);
        isExhausted = parameters is null;
        if (parameters is null) return null;
        Trial trial = runner.Locate(new Trial(trials.Count, parameters) { Budget = study.Scheduler?.BudgetOf(0) ?? 1 });
        runner.CheckUnused(trial);
        tried.Add(trial.DescribeParameters());
        return trial;
    }

    private double Cost(double value) => runner.Maximizes ? -value : value;

    private void End(Trial trial)
    {
        running.Remove(trial.Number);
        Record(trial);
    }

    private void Record(Trial trial)
    {
        journal?.Append(trial);
        if (trial.Number == trials.Count) trials.Add(trial);
        else trials[trial.Number] = trial;
        endedTrials = trials.Count(HasEnded);
        study.TrialChanged?.Invoke(trial);
    }
}
