using Skein.Core.Units;
using Skein.Jobs.Results;
using Skein.Jobs.Results.Outcome;

namespace Skein.Jobs.Workers;

/// <summary>A scored model, with the record of the rows that it was trained on.</summary>
internal sealed record ScoredModel(SavedModel Saved, TrainedSamples? Samples);

/// <summary>Rank 0's work after a fit: it judges the model, commits the run, and deletes the spent checkpoints.</summary>
/// <param name="fit">The finished fit.</param>
/// <param name="checksum">The checksum of its parameters.</param>
/// <param name="usage">What the fit has cost each rank.</param>
/// <param name="addFigures">Adds the figures of that kind of fit to the summary.</param>
internal sealed class RunResult(WorkerFit fit, string checksum, RankUsage[] usage, Func<TrainSummary, TrainSummary> addFigures)
{
    private readonly string directory = fit.Recording.OwnedDirectory!;
    private ModelGate? gate;

    /// <summary>Why the model has not replaced the directory's earlier one, which fails the job; null if it has.</summary>
    public string? Rejection { get; private set; }

    private PreparedJob Options => fit.Worker.Options;

    /// <summary>Returns the folder to save the model in. It is a temporary one if the model may have to yield to an earlier one.</summary>
    public string PrepareModelFolder()
    {
        gate = ModelGate.Open(directory);
        return gate?.Candidate ?? Path.Combine(directory, ModelFolder.Name);
    }

    /// <summary>Judges the saved model, and writes the summary beside it. When it returns, both are in their final place.</summary>
    /// <returns>Null after a <see cref="Rejection"/>.</returns>
    public async Task<TrainSummary?> CommitAsync(ScoredModel model, CancellationToken cancellationToken)
    {
        // Without a gate, the model is in its place already.
        if (gate is null) WriteRecords(model, directory);
        TrainSummary summary = await SummarizeAsync(model.Saved, cancellationToken);
        if (model.Saved.Test is { Loss: { } loss } test) fit.Recording.Add(new(loss, summary.TestAccuracy, test.Rows), fit.Report!.Steps);
        if (gate?.FindObjection(summary) is { } objection)
        {
            StoreRejected(model, summary);
            await fit.Progress!.DisposeAsync();
            Rejection = gate.Explain(objection, Options.RunUrl);
            fit.Recording.Reject(Rejection);
            return null;
        }

        if (gate is not null) Store(model, directory);
        fit.Recording.Finish(usage, summary);
        await fit.Progress!.DisposeAsync();
        fit.Recording.Commit();
        return summary;
    }

    /// <summary>Tidies up after the commit, and shows any summary.</summary>
    public void Conclude(TrainSummary? summary)
    {
        // A rejected run is finished too, or the next --resume would train on the same files again.
        if (fit.Report!.End != FitEnd.Paused) CloseCheckpoints();
        if (summary is null) return;
        fit.PrintDetails();
        Options.Context.Finished?.Invoke(summary);
    }

    private void Store(ScoredModel model, string run)
    {
        gate!.MoveTo(run);
        WriteRecords(model, run);
    }

    private void WriteRecords(ScoredModel model, string run)
    {
        model.Samples?.Write(run);
        StoredDecisions.WriteToRun(Options, run);
    }

    private void StoreRejected(ScoredModel model, TrainSummary summary)
    {
        using var rejected = new RunWriter(Path.Combine(directory, RunFiles.RejectedFolder));
        Directory.CreateDirectory(rejected.FullPath);
        rejected.Delete([RunFiles.Summary, TrainedSamples.FileName]);
        Store(model, rejected.FullPath);
        File.Copy(Path.Combine(directory, RunFiles.Job), rejected.PathOf(RunFiles.Job), overwrite: true);
        summary = summary with { ModelDirectory = Locate(RunFiles.RejectedFolder, ModelFolder.Name) };
        rejected.Write(RunFiles.Summary, summary, TrainSummary.Json);
    }

    private string Locate(params string[] names) =>
        Options.RunUrl is { } url ? $"{url}/{string.Join('/', names)}" : Path.Combine([directory, .. names]);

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
        summary = Verdict.AbstainOnLeak(summary, DataReport.NoticesIn(Options.Data.Report));
        summary = summary with { RunDirectory = Options.RunUrl ?? summary.RunDirectory, ModelDirectory = Locate(ModelFolder.Name) };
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
