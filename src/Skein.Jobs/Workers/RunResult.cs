using Skein.Core.Units;
using Skein.Jobs.Results;
using Skein.Jobs.Results.Outcome;

namespace Skein.Jobs.Workers;

/// <summary>A scored model, with the record of the rows that it was trained on.</summary>
internal sealed record ScoredModel(SavedModel Saved, TrainedSamples? Samples);

/// <summary>Rank 0's work after a fit: it writes the summary, commits the run, and deletes the spent checkpoints.</summary>
/// <param name="fit">The finished fit.</param>
/// <param name="checksum">The checksum of its parameters.</param>
/// <param name="usage">What the fit has cost each rank.</param>
/// <param name="addFigures">Adds the figures of that kind of fit to the summary.</param>
internal sealed class RunResult(WorkerFit fit, string checksum, RankUsage[] usage, Func<TrainSummary, TrainSummary> addFigures)
{
    private readonly string directory = fit.Recording.OwnedDirectory!;

    public string ModelDirectory => Path.Combine(directory, ModelFolder.Name);

    private PreparedJob Options => fit.Worker.Options;

    /// <summary>Writes the summary beside the saved model. When it returns, both are in the run's final place.</summary>
    public async Task<TrainSummary> CommitAsync(ScoredModel model, CancellationToken cancellationToken)
    {
        model.Samples?.Write(directory);
        StoredDecisions.WriteToRun(Options, directory);
        TrainSummary summary = await SummarizeAsync(model.Saved, cancellationToken);
        if (model.Saved.Test is { Loss: { } loss } test) fit.Recording.Add(new(loss, summary.TestAccuracy, test.Rows), fit.Report!.Steps);
        fit.Recording.Finish(usage, summary);
        await fit.Progress!.DisposeAsync();
        fit.Recording.Commit();
        return summary;
    }

    /// <summary>Tidies up after the commit, and shows the summary.</summary>
    public void Conclude(TrainSummary summary)
    {
        if (fit.Report!.End != FitEnd.Paused) CloseCheckpoints();
        fit.PrintDetails();
        Options.Context.Finished?.Invoke(summary);
    }

    private async Task<TrainSummary> SummarizeAsync(SavedModel saved, CancellationToken cancellationToken)
    {
        Worker worker = fit.Worker;
        SkipSettings.Report(Options, fit.Report!.Steps);
        var summary = TrainSummary.Of(Options, worker.Everyone, fit.Report!, usage, checksum, directory);
        if (worker.Generations is { } log) summary = summary.WithGenerations(log.Report) with { Restarts = worker.Restarts };
        summary = await fit.Job.ReportAsync(summary, usage, cancellationToken);
        summary = saved.AddTo(addFigures(summary), Options.Data);
        summary = summary.WithEarlier(EarlierAttempts.Read(directory));
        summary = TrainingOutcome.Judge(Options, summary, saved.Test);
        summary = Verdict.CompareWithGuessing(summary, Options.Data);
        if (Options.RunUrl is { } url) summary = summary with { RunDirectory = url, ModelDirectory = $"{url}/{ModelFolder.Name}" };
        summary = summary.WithJobNotices() with { FitWorkers = fit.FitWorkers ?? summary.Workers };
        return summary with { PhaseSeconds = Options.Context.Phases.Read() };
    }

    // A long run may yet be extended or rolled back, while a short one is quickly repeated.
    private static bool ShouldKeepHistory(CheckpointOptions saving, CheckpointFolder folder)
    {
        if (!saving.RetainsHistory || folder.FindLatestIntact(static _ => { }) is not { } latest) return false;
        bool isLong = TimeSpan.FromSeconds(latest.TrainedSeconds) >= saving.Interval;
        return (isLong || saving.SavesLastStep) && folder.AreAllAutomatic();
    }

    private static void ReportHistory(CheckpointFolder folder)
    {
        CheckpointIndex[] kept = [.. folder.Steps().Select(folder.TryRead).OfType<CheckpointIndex>()];
        string size = Quantity.FormatBytes(kept.Sum(static index => index.Bytes));
        string message = $"{folder.Storage.Name} keeps {Plural.Count(kept.Length, "checkpoint")} ({size}) to extend or roll back the run";
        if (Array.Find(kept, static index => index.PrecedesDecay) is { } undecayed)
        {
            message += $"; {CheckpointFolder.NameOf(undecayed.Step)} precedes the decay of the learning rate";
        }

        Messages.Inform(message);
    }

    private void CloseCheckpoints()
    {
        if (fit.Saving is not { } saving) return;
        bool mayDelete = Options.Spec is { CheckpointEvery: null, ResumeFrom: null, Keep: null, KeepEvery: null };
        try
        {
            DataListing.Forget(saving.Storage);
            var folder = new CheckpointFolder(saving.Storage);
            folder.MarkFinished();
            // A rollback may be an experiment, after which the user returns to the later steps.
            if (saving.ResumeFrom is null) folder.DeleteSuperseded();
            if (ShouldKeepHistory(saving, folder)) ReportHistory(folder);
            else if (mayDelete && fit.HasUnaskedCheckpoints()) folder.DeleteAll();
            StoredDecisions.ForgetIfUnused(saving.Storage);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            saving.Warn($"the run is complete, but its checkpoints could not be deleted: {error.Message}");
        }
    }
}
