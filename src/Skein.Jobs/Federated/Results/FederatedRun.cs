using System.Text.Json.Nodes;
using Skein.Data.Preprocessing.Plan;
using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Plan;
using Skein.Jobs.Federated.Publishing;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Jobs.Workers;
using Skein.Training.Data;
using Skein.Training.Recording;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Federated.Results;

/// <summary>Begins and concludes every federated run: a simulation or a coordinator, of a network or of trees.</summary>
internal sealed class FederatedRun : IDisposable
{
    private readonly FederatedJob job;
    private readonly RunDirectory directory;
    private readonly JsonObject configuration;
    private TrainingPlan? plan;

    private FederatedRun(FederatedJob job, RunDirectory directory, JsonObject configuration, JobSpec? shown)
    {
        this.job = job;
        this.directory = directory;
        this.configuration = configuration;
        Results = new(directory, configuration) { Job = shown };
    }

    public string FullPath => directory.FullPath;

    public PublishedResults Results { get; }

    private double[] EarlierRoundEnds { get; init; } = [];

    /// <summary>Takes the run directory over, and writes the settings to <c>config.json</c>.</summary>
    public static FederatedRun Begin(FederatedJob job, RunClaim claim, object settings, JobSpec? shown = null)
    {
        // Taking the directory over empties its metrics.
        double[] earlier = job is CoordinatorJob ? RoundClock.ReadRoundEnds(claim.FullPath) : [];
        var run = new FederatedRun(job, claim.Begin(), RunJson.ConfigurationOf(settings), shown) { EarlierRoundEnds = earlier };
        RunResults.WriteConfiguration(run.directory.Writer, run.configuration);
        return run;
    }

    /// <summary>Also writes the <c>job.json</c> that repeats a simulation.</summary>
    public static FederatedRun BeginSimulation(SimulationJob job, RunClaim claim, object settings)
    {
        FederatedRun run = Begin(job, claim, settings, job.Spec with { Workload = job.Data });
        if (job.Specification is not { } asked) return run;
        JobSpec resolved = asked with { Resolved = job.OnlyScores ? null : job.Resolved.Format() };
        resolved.Save(Path.Combine(run.FullPath, RunFiles.Job));
        ResolvedJob.ReportUnused(asked, job.Resolved);
        return run;
    }

    /// <summary>Prints a network's plan, and keeps it for the summary.</summary>
    public void ShowPlan(FederatedTask task)
    {
        if (task.Learner is not null) return;
        plan = FederatedPlan.BuildShown(job, task);
        foreach (string line in PlanText.Describe(plan)) Messages.Inform(line);
    }

    /// <summary>Starts the clock of the rounds. If the training resumes, it continues from the previous attempt's metrics.</summary>
    public RoundClock StartClock(bool resumes) => new(resumes ? EarlierRoundEnds : []);

    /// <summary>Judges and saves the model, completes the summary, and writes it.</summary>
    /// <exception cref="JobFailedException">The model is too poor to replace the one in the run directory.</exception>
    public async Task<FederatedResult> ConcludeAsync(FederatedOutcome outcome)
    {
        TrainSummary summary = outcome.Summary with
        {
            Task = outcome.Description.Task,
            TrainingPlan = plan,
            // It names the saved model in the ledger.
            BestRound = outcome.Summary.Refitted ? null : outcome.Summary.BestRound,
            Validation = DescribeHeldOutRows(outcome),
            Epsilon = outcome.Statement?.Epsilon,
            PrivacyUnit = outcome.Privacy?.Unit,
            Delta = outcome.Statement?.Delta,
            NoiseMultiplier = outcome.Privacy?.NoiseMultiplier,
            PrivacyStatement = outcome.Statement,
        };
        if (FederatedWarning.Find(job, outcome, summary) is { } warning) summary = summary.With([warning]);
        // Epsilon does not cover what the checks have found.
        bool mayAbstain = outcome.Privacy is null && job is { GroupColumn: null, TimeColumn: null };
        if (mayAbstain) summary = Verdict.AbstainOnLeak(summary, NoticeLog.All);
        summary = summary with { ModelDirectory = SaveModel(outcome, summary) };
        if (outcome.Sites is { } sites)
        {
            configuration["sites"] = new JsonArray([.. sites.Select(static name => JsonValue.Create(name))]);
            RunResults.WriteConfiguration(directory.Writer, configuration);
        }

        if (outcome.AfterSaving is { } extend) summary = await extend(summary);
        return Results.Finish(outcome.Privacy, summary);
    }

    public void Dispose()
    {
        Results.Dispose();
        directory.Dispose();
    }

    private string SaveModel(FederatedOutcome outcome, TrainSummary summary)
    {
        ModelDescription description = outcome.Description with
        {
            HasUntrainedHead = outcome.HasPersonalHead,
            PrivacyStatement = outcome.Statement,
        };
        UncalibratedScores.Report(description);
        // A publishing coordinator judges each model before it installs it.
        ModelGate? gate = job is CoordinatorJob { PublishEvery: not null } ? null : ModelGate.Open(FullPath);
        if (gate?.FindObjection(summary) is { } objection)
        {
            StoreRejected(outcome with { Description = description }, summary);
            throw new JobFailedException(gate.Explain(objection, url: null));
        }

        if (!outcome.IsWithheld) return Results.WriteModel(description, outcome.Model);
        string folder = Path.Combine(FullPath, PublishedFolder.WithheldName);
        ModelFolder.Write(folder, description, outcome.Model);
        return folder;
    }

    private void StoreRejected(FederatedOutcome outcome, TrainSummary summary)
    {
        using var rejected = new RunWriter(Path.Combine(FullPath, RunFiles.RejectedFolder));
        Directory.CreateDirectory(rejected.FullPath);
        rejected.Delete([RunFiles.Summary, RunFiles.Job, TrainedSamples.FileName]);
        string folder = rejected.PathOf(ModelFolder.Name);
        ModelFolder.Write(folder, outcome.Description, outcome.Model);
        // A private run's summary has figures that epsilon does not cover.
        if (outcome.Privacy is not null) return;
        rejected.Write(RunFiles.Summary, summary.WithJobNotices() with { ModelDirectory = folder }, TrainSummary.Json);
    }

    private ValidationSummary? DescribeHeldOutRows(FederatedOutcome outcome)
    {
        if (outcome.Summary.TestRows is not { } rows) return null;
        string? group = job.GroupColumn ?? outcome.Leak?.Group;
        string? time = job.TimeColumn ?? outcome.Leak?.Time;
        var heldOut = HeldOutRows.Of(new() { GroupColumn = group, TimeColumn = time }, outcome.HasTestData);
        return new()
        {
            Kind = heldOut.Kind,
            Rows = rows,
            GroupColumn = group,
            TimeColumn = time,
            IsChosenBySites = outcome.Sites is not null,
            Note = outcome.Sites is null ? null : "a site may have chosen its own test data, groups or times instead",
        };
    }
}

/// <summary>What the rounds of a federation have produced. It owns nothing.</summary>
/// <param name="Summary">The rounds and the score.</param>
/// <param name="Description">The calibrated description.</param>
/// <param name="Model">The model to save.</param>
internal sealed record FederatedOutcome(TrainSummary Summary, ModelDescription Description, nn.Module Model)
{
    /// <summary>The differential privacy after the last round; null for none.</summary>
    public RoundPrivacy? Privacy { get; init; }

    /// <summary>The model's guarantee; null without differential privacy.</summary>
    public PrivacyStatement? Statement { get; init; }

    /// <summary>Whether the score is known to come from separate test data.</summary>
    public bool HasTestData { get; init; }

    /// <summary>The found leak that has chosen a simulation's scored rows; null for none.</summary>
    public SplitLeak? Leak { get; init; }

    /// <summary>The scored samples, which are public under differential privacy; null if only the sites have them.</summary>
    public InMemoryDataset? TestData { get; init; }

    /// <summary>Whether the model was not published, so that <c>model/</c> keeps the published one.</summary>
    public bool IsWithheld { get; init; }

    /// <summary>Whether the clients keep models of their own.</summary>
    public bool HasPersonalModels { get; init; }

    /// <inheritdoc cref="FederatedStrategy.HasPersonalHead"/>
    public bool HasPersonalHead { get; init; }

    /// <summary>The names of the sites of a coordinator with a schema; otherwise null, and under differential privacy.</summary>
    public IEnumerable<string>? Sites { get; init; }

    /// <summary>Extends the summary by work that must not cost the model if it fails, such as <c>--compare</c>.</summary>
    public Func<TrainSummary, Task<TrainSummary>>? AfterSaving { get; init; }
}
