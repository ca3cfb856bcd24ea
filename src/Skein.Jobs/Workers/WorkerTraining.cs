using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Workloads;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>
/// A worker's training with the same others from beginning to end: its model, strategy and trainer, and on rank 0 the run's files.
/// </summary>
internal sealed class WorkerTraining : IAsyncDisposable
{
    private readonly Worker worker;
    private readonly TrainingData data;
    private readonly JoinedStrategy job;
    private readonly RunDirectory? directory;
    private readonly Stream? metrics;
    private readonly StepLog? log;
    private readonly StepAccount? account;
    private readonly RunEvents? events;
    private readonly TrainProgress? progress;
    private readonly DivergenceGuard? guard;
    private readonly long parameterCount;
    private readonly long bytesBefore;
    private bool isKnown;

    private WorkerTraining(Worker worker, TrainingData data, JoinedStrategy job, bool goesOn)
    {
        (this.worker, this.data, this.job) = (worker, data, job);
        TrainOptions options = worker.Options;
        ProcessGroup? group = worker.Group;
        int rank = group?.Rank ?? job.Strategy.Rank;
        if (rank == 0 && !goesOn && job.Notice is { } notice) Console.Error.WriteLine(notice);

        bool keepsFiles = goesOn || options.Checkpoints.Continues(options.RunDirectory);
        parameterCount = worker.Model.parameters().Sum(static parameter => parameter.numel());
        directory = rank == 0
            ? RunDirectory.Create(
                options.RunDirectory, options.Workload.Name, keepsFiles,
                group?.Processes ?? (options.WorldSize > 1 ? Enumerable.Range(0, options.WorldSize) : []))
            : null;
        if (!goesOn) directory?.Write("config.json", TrainConfiguration.Of(options) with { TrainSamples = data.Train.Count });
        if (!goesOn && directory is not null) options.ToRecord(directory.FullPath).Save(Path.Combine(directory.FullPath, JobSpec.FileName));
        events = directory is null ? null : new RunEvents(directory.FullPath, TrainConfiguration.Of(options));
        progress = directory is null
            ? null
            : new TrainProgress(
                options.Epochs, options.Runner.Verbose, options.Runner.StartView(directory.FullPath), job.Choice);
        guard = options.Spec.AllowNonFinite
            ? null
            : new DivergenceGuard(
                options.Strategy.SharesLosses ? group : null, rank, options.LearningRate, options.Strategy.LeavesOutNonFinite);
        Objective objective = options.Workload.Objective;
        // A launcher tells all workers of one folder; without it they hear of rank 0's.
        string? run = directory?.FullPath;
        if (group is not null) run = group.GatherObjects(run)[0];
        run ??= options.RunDirectory ?? Environment.GetEnvironmentVariable("SKEIN_RUN_DIR") ?? "";
        if (directory is null && run.Length > 0)
        {
            metrics = RunDirectory.OpenMetrics(run, $"rank-{worker.Place.Rank}.metrics.jsonl", keepsFiles);
        }

        // A job that outlives a killed worker would have a gap where that one's last lines belong.
        bool endsWithWorker = options.Elastic is null && (options.Strategy.HasGroup || options.WorldSize == 1);
        log = (directory?.Metrics ?? metrics) is { } lines ? new StepLog(lines, job.BytesSent) { IsBatched = endsWithWorker } : null;
        account = options.Spec.Where ? new StepAccount() : null;
        if (guard is not null) guard.Diverging = step => log?.AddUnfinished(step);
        // Who looks for where it began has to be the first to see it.
        if (guard is not null && !options.Spec.DetectAnomaly) objective = objective.Watched(guard.Watch);
        Trainer = new Trainer(worker.Model, job.CreateOptimizer, objective)
        {
            Strategy = job.Strategy,
            Checkpoints = options.Checkpoints.ToOptions(run, options),
            BatchSize = options.BatchSize,
            GradientAccumulation = options.GradientAccumulation,
            MaxSteps = options.Spec.MaxSteps,
            Seed = options.Seed,
            Partition = options.Strategy.Partition,
            Slowdown = options.Straggler is { } straggler && straggler.Rank == rank ? straggler.Factor : 1,
            VerifyReplicas = options.Spec.VerifyReplicas,
            DetectAnomaly = options.Spec.DetectAnomaly,
            PlannedStep = options.Spec.PlannedStep is { } planned ? TimeSpan.FromSeconds(planned) : null,
            LearningRate = ScheduleOf(options, data),
            Validation = ValidationOf(options, data),
            EvaluationCompleted = measured =>
            {
                log?.Add(measured);
                events?.Add(measured.Report, Trainer!.Position.TotalSteps);
            },
            StepCompleted = step =>
            {
                account?.Add(step);
                if (options.Elastic is null) TellWhoTakesPart(step);
                log?.Add(step);
                events?.Add(step, Trainer!.Position.TotalSteps);
                progress?.Report(step);
                guard?.Check(step);
            },
        };
        bytesBefore = job.BytesSent();
    }

    public Trainer Trainer { get; }

    /// <summary>Makes the model and joins the others.</summary>
    /// <param name="options">What was asked for, for as many workers as there are.</param>
    /// <param name="place">The worker's place in the job.</param>
    /// <param name="group">The workers, if they are one.</param>
    /// <param name="device">Where it computes.</param>
    /// <param name="data">The workload's.</param>
    /// <param name="goesOn">Whether the run has begun with other workers.</param>
    /// <param name="cancellationToken">Gives up.</param>
    /// <exception cref="UsageException">A rule of the compression is for no parameter.</exception>
    public static async Task<WorkerTraining> JoinAsync(
        TrainOptions options, ProcessGroupOptions place, ProcessGroup? group, Device device, TrainingData data, bool goesOn,
        CancellationToken cancellationToken)
    {
        nn.Module<Tensor, Tensor> model =
            options.Workload.CreateModel(options.Model, options.Seed, options.Strategy.Embedding).to(device);
        JoinedStrategy? job = null;
        try
        {
            if (options.Precision == "bf16") model.to(ScalarType.BFloat16);
            CompressionSettings.CheckRules(options, model);
            var worker = new Worker(options, place, group, device, model, data.Train);
            job = await options.Strategy.JoinAsync(worker, cancellationToken);
            return new WorkerTraining(worker, data, job, goesOn);
        }
        catch
        {
            if (job is not null) await job.DisposeAsync();
            model.Dispose();
            throw;
        }
    }

    /// <summary>Trains to the end.</summary>
    /// <exception cref="NonFiniteValueException">A value became no number, which the run's files tell too.</exception>
    public async Task<TrainingReport> FitAsync(CancellationToken cancellationToken)
    {
        try
        {
            return await Trainer.FitAsync(data.Train, worker.Options.Epochs, cancellationToken);
        }
        catch (NonFiniteValueException error)
        {
            log?.AddUnfinished(error.Step);
            throw;
        }
        finally
        {
            log?.Flush();
        }
    }

    /// <summary>Writes who takes part, on rank 0.</summary>
    public void Add(TrainingGeneration generation) => directory?.Add(generation);

    /// <summary>Measures the trained model, and writes the summary on rank 0. All workers call it.</summary>
    /// <param name="report">Of the whole training.</param>
    /// <param name="elastic">What coming and going workers have cost it; null where none can.</param>
    /// <param name="cancellationToken">Gives up.</param>
    public async Task<TrainSummary?> ReportAsync(TrainingReport report, ElasticReport? elastic, CancellationToken cancellationToken)
    {
        TrainOptions options = worker.Options;
        long bytesSent = job.BytesSent() - bytesBefore;
        EvaluationReport evaluation = await Trainer.EvaluateAsync(data.Test, cancellationToken);
        guard?.Check(evaluation, report.Steps);
        events?.Add(evaluation, Trainer.Position.TotalSteps);

        // While the other ranks are there, which wait for this one below.
        IReadOnlyDictionary<string, double>? metrics = directory is null ? null : Measure();
        string? file = options.Workload.Language is null || directory is null
            ? null
            : Path.Combine(directory.FullPath, LanguageUsage.ModelFile);
        string checksum = ParameterChecksum.Agree(job.Strategy, worker.Model, file);
        double peak = LanguageUsage.MeasurePeak(job.Strategy, options.Workload, worker.Device);
        RankUsage[] usage = RankUsage.Gather(job.Strategy, report, bytesSent);
        string? table = account is null ? null : AccountTable.Gather(job.Strategy, account);
        int restarts = elastic is null ? 0 : worker.Group!.GatherObjects(worker.Place.Restarts).Sum();
        // The last moment at which all ranks can still save after a SIGTERM.
        await Trainer.ThrowIfCanceledAsync(cancellationToken);
        string? saved = SaveModel();
        if (directory is null) return null;

        foreach (RankUsage cost in usage) directory.AddMetrics(cost);
        TrainSummary summary = TrainSummary.Of(
            options, worker.Group, parameterCount, report, evaluation, metrics, usage, checksum, directory.FullPath);
        summary = summary.WithCheckpoints(Trainer) with { ModelDirectory = saved };
        if (elastic is not null) summary = summary.WithGenerations(elastic) with { Restarts = restarts };
        summary = LanguageUsage.Add(await job.ReportAsync(summary, usage, cancellationToken), options.Workload, peak);
        directory.Write("summary.json", summary);
        await progress!.DisposeAsync();
        if (table is not null) await Console.Error.WriteLineAsync(table);
        options.Runner.Finished(summary);
        return summary;
    }

    /// <inheritdoc/>
    public async ValueTask DisposeAsync()
    {
        if (progress is not null) await progress.DisposeAsync();
        Trainer.Optimizer?.Dispose();
        directory?.Dispose();
        metrics?.Dispose();
        events?.Dispose();
        await job.DisposeAsync();
        worker.Model.Dispose();
    }

    /// <summary>Gathers the model and writes its folder on rank 0, where it returns the path. All workers call it.</summary>
    private string? SaveModel()
    {
        string? folder = directory is null ? null : Path.Combine(directory.FullPath, ModelFolder.Name);
        using InMemoryDataset sample = DataSample.Of(data.Train, 1);
        var description = ModelDescription.Of(worker.Options.Workload, worker.Options.Model, new WorkloadData(sample, sample));
        ModelFolder.Write(folder, description, worker.Model, job.Strategy);
        return folder;
    }

    private static Func<long, double> ScheduleOf(TrainOptions options, TrainingData data)
    {
        // Not limited by --max-steps, so that a run that is stopped and resumed has the rates of an uninterrupted one.
        long steps = options.Epochs * ((data.Train.Count + (long)options.BatchSize - 1) / options.BatchSize);
        Func<long, long, double>? factor = options.Workload.LearningRateSchedule;
        return step => options.Defaults.LearningRateAt(step, options.LearningRate) * (factor?.Invoke(step, steps) ?? 1);
    }

    private static Validation<(Tensor Features, Tensor Labels)>? ValidationOf(TrainOptions options, TrainingData data)
    {
        Validation<(Tensor Features, Tensor Labels)>? validation = options.Strategy.CanValidate ? data.Validation : null;
        if (validation is not null && options.Strategy is ServerTraining) validation = validation with { KeepBest = false };
        return options.Spec.EvaluateEvery is { } every ? (validation ?? new(data.Test)) with { EverySteps = every } : validation;
    }

    // Before the first step it is not known where a resumed run goes on.
    private void TellWhoTakesPart(StepInfo step)
    {
        if (isKnown || directory is null) return;
        isKnown = true;
        int workers = worker.Options.WorldSize;
        Add(new TrainingGeneration
        {
            Generation = 0,
            Step = Trainer.Position.TotalSteps - 1,
            Samples = Trainer.Position.TotalSamples - step.Samples,
            WorldSize = workers,
            Members = [.. Enumerable.Range(0, workers)],
            Transport = worker.Group?.TransportName,
            Lost = 0,
            Joined = 0,
            StepsLost = 0,
            Reason = "all have come",
            Time = TimeProvider.System.GetUtcNow().UtcDateTime,
        });
    }

    private IReadOnlyDictionary<string, double>? Measure()
    {
        worker.Model.eval();
        return worker.Options.Workload.Evaluate?.Invoke(worker.Model, data.InMemory());
    }
}
