namespace Skein.Jobs.Tuning;

/// <summary>Runs a study: fills the free slots with promotions and new trials, and journals every change before acting on it.</summary>
internal sealed class StudyLoop(Study study, TrialRunner runner, StudyJournal? journal)
{
    private readonly List<Trial> trials = [.. (journal?.Trials ?? []).Select(runner.Locate)];
    private readonly Dictionary<int, Task<Trial>> running = [];

    private StudyResult Result => new(runner.Metric, runner.Direction, trials, journal?.Directory);

    /// <exception cref="UsageException">A setting is invalid, or the directory has another study or is in use.</exception>
    public static async Task<StudyResult> RunAsync(Study study, TrialRunner runner, CancellationToken cancellationToken)
    {
        study.Validate();
        cancellationToken.ThrowIfCancellationRequested();
        using StudyJournal? journal = study.Directory is null ? null : StudyJournal.Open(study, StudyHeader.Of(study, runner));
        try
        {
            return await new StudyLoop(study, runner, journal).RunAsync(cancellationToken);
        }
        catch (Exception error) when (error is not OperationCanceledException)
        {
            // Such as a cluster that refuses the first job: the corrected command must not find a study in its way.
            journal?.DiscardIfUnused();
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
                    Record(trial);
                    running[trial.Number] = Task.Run(() => runner.RunAsync(trial, stop.Token), stop.Token);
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

        return Result;
    }

    /// <summary>Returns the trial to run next, or null if there is none until a running one ends.</summary>
    private Trial? Next()
    {
        if (trials.Find(trial => trial.State == TrialState.Running && !running.ContainsKey(trial.Number)) is { } interrupted)
        {
            return interrupted;
        }

        bool isFull = trials.Count >= study.TrialCount;
        Asha? scheduler = study.Scheduler;
        Trial? promoted = scheduler?.FindPromotion(trials, Cost, isEnding: false)
            ?? (isFull && running.Count == 0 ? scheduler?.FindPromotion(trials, Cost, isEnding: true) : null);
        if (promoted is not null) return promoted with { State = TrialState.Running, Budget = scheduler!.BudgetOf(promoted.Values.Count) };
        return isFull
            ? null
            : runner.Locate(new Trial(trials.Count, Sampling.Next(study, Result)) { Budget = scheduler?.BudgetOf(0) ?? 1 });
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
        study.TrialChanged?.Invoke(trial);
    }
}
