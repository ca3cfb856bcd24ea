using Skein.Core;
using Skein.Core.Platform;
using Skein.Hosting.Launching;
using Skein.Jobs.Results;
using Skein.Jobs.Status;
using Skein.Training.Elastic;
using Skein.Training.LibTorch;
using Skein.Training.Loop;
using Skein.Training.Strategies;
using Skein.Workloads.Scheduling;

namespace Skein.Jobs.Workers;

/// <summary>One worker's way from the data to the committed model. Every rank runs the same steps, once in each generation.</summary>
internal sealed class WorkerJob : IAsyncDisposable
{
    private readonly ProcessGroupOptions place;
    private readonly Device device;
    private readonly FitScheduler? scheduler;
    private readonly LearnerCache? cache;
    private readonly TimedPlacement timed = new();
    private readonly Interruption interruption;
    private readonly Supervisor supervisor;
    private readonly GenerationData data;
    private readonly CrossValidation folds;
    private GpuBudget? gpuBudget;
    private PreparedJob? splitJob;
    private IDisposable? saveSignal;
    private FitWatch watch = null!;
    private TrainSummary? summary;
    private string? rejection;

    private WorkerJob(ValidatedJob options, ProcessGroupOptions place, Device device, Interruption interruption)
    {
        this.place = place;
        this.device = device;
        bool isElastic = place.Elastic is not null;
        scheduler = isElastic ? new() { OutlivesGroup = true } : null;
        cache = isElastic ? new() : null;
        this.interruption = interruption;
        var control = new FitControl { IsTerminated = () => Token.IsCancellationRequested, Grace = options.Checkpoints.Grace };
        supervisor = CreateSupervisor(options, control);
        data = new(options, place);
        folds = new(supervisor.Control, interruption.Token);
        supervisor.CheckRanksAsync = data.CheckNewRanksAsync;
        supervisor.EndEarlierFits = folds.End;
        supervisor.SavedAlone = options.Context.Status.MarkSavedAlone;
        interruption.Abandoning = ReportUnsavedSteps;
        // A worker that joins a running job holds its state before it has read any data.
        if (isElastic) HandleSignals();
    }

    private CancellationToken Token => interruption.Token;

    /// <summary>Trains, and returns the summary if this worker ends as rank 0.</summary>
    /// <param name="options">The job. Its data is disposed at the end, unless the workers are threads.</param>
    /// <param name="place">The worker's rank and rendezvous.</param>
    /// <param name="device">The device that trains.</param>
    /// <param name="interruption">Stops the job, after a save.</param>
    /// <exception cref="JobFailedException">The model is too poor to replace the one in the run directory.</exception>
    public static async Task<TrainSummary?> RunAsync(
        ValidatedJob options, ProcessGroupOptions place, Device device, Interruption interruption)
    {
        var job = new WorkerJob(options, place, device, interruption);
        Task running = Task.Run(job.SuperviseAsync, CancellationToken.None);
        try
        {
            await job.supervisor.SaveIfBlockedAsync(running, interruption.Token);
        }
        catch (StateSavedException) when (!interruption.EndsProcess)
        {
            // The state is safe, but a host outlives the job, and must get its run directory back.
        }

        await running;
        // An elastic launcher would restart a worker that fails, and train again. It learns of the rejection from the worker's report.
        bool leavesFailureToLauncher = place.Elastic is not null && WorkerReport.LauncherFile is not null && HostProcess.IsSkeins;
        if (job.rejection is not null && !leavesFailureToLauncher) throw new JobFailedException(job.rejection);
        return job.summary;
    }

    public async ValueTask DisposeAsync()
    {
        saveSignal?.Dispose();
        folds.Dispose();
        scheduler?.CancelAll();
        await supervisor.DisposeAsync();
        cache?.Dispose();
        data.Dispose();
    }

    /// <summary>Returns false if the ranks have paused, so that new ones can join.</summary>
    private async Task<bool> RunGenerationAsync()
    {
        Worker worker = await PrepareAsync();
        if (worker.Options.Network is not null) IntraOpThreads.ReleaseTeamsOfPool();
        worker = FitPlacement.Place(worker);
        if (folds.Run(worker) is not { } validated) return false;
        worker = await FormTeamAsync(validated);
        IWorkerFit fit = await WorkerFit.CreateAsync(worker, watch.Token);
        if (!await supervisor.FitAsync(fit, watch.Token)) return watch.Pause();
        supervisor.HoldFinishedFit();
        RunResult? result = await MeasureAsync(worker, fit);
        ScoredModel? model = await ScoreAndSaveAsync(worker, fit, result?.PrepareModelFolder());
        await CommitAsync(worker, result, model);
        return true;
    }

    private Supervisor CreateSupervisor(ValidatedJob options, FitControl control)
    {
        if (place.Elastic is not { } size) return new(options.Strategy.Traits.HasGroup ? place : null, control);
        int replicaSize = options.WorldSize / options.Strategy.DataWorkers(options.WorldSize);
        ProcessGroupOptions inReplicas = place with { Elastic = size with { Multiple = replicaSize } };
        Redundancy? redundancy = options.Network is null ? Redundancy.None : ElasticSettings.ChooseRedundancy(options, place);
        string? run = CheckpointSettings.RunOf(options.RunDirectory);
        CheckpointOptions? saving = run is null ? null : options.Checkpoints.ToOptions(run, options);
        return new(inReplicas, control, new(null), redundancy) { CheckpointOptions = saving };
    }

    private async Task SuperviseAsync()
    {
        try
        {
            await supervisor.RunAsync(RunAndExplainAsync, Token);
        }
        catch (Exception error) when (error is OperationCanceledException or SkeinException && !supervisor.Control.SavesOnStop(Token))
        {
            bool isCancelled = error is OperationCanceledException || Token.IsCancellationRequested;
            if (isCancelled) ReportUnsavedSteps();
            throw;
        }
        catch (InvalidDataException error) when (BadSample.IsCauseOf(error))
        {
            // After any other exit code, an elastic job would restart the worker, and resume behind the sample.
            throw new UsageException(error.Message);
        }
        finally
        {
            await DisposeAsync();
        }
    }

    // Without the reason, the other ranks would only see that this one is gone.
    private async Task<bool> RunAndExplainAsync()
    {
        watch = FitWatch.CreateIdle(Token);
        try
        {
            return await RunGenerationAsync();
        }
        catch (Exception error)
        {
            bool isLocal = error is not (SkeinException or OperationCanceledException);
            Exception? explained = isLocal ? MemoryAdvice.ExplainFullGpu(error, splitJob ?? data.Options, device) : null;
            if (isLocal) supervisor.Group?.ExplainLeaving(explained ?? error);
            watch.Fail(error);
            if (explained is not null) throw explained;
            throw;
        }
    }

    private async Task<Worker> PrepareAsync()
    {
        ProcessGroup? group = supervisor.Group;
        PreparedJob job = await data.EnterAsync(group, Token);
        HandleSignals();
        supervisor.Control.ReadPause = () => watch.HasLostRank || group?.HasNewcomers == true ? ControlRequests.Resize : default;
        var worker = new Worker(job, place, group, device)
        {
            Generations = supervisor.Log,
            Scheduler = scheduler,
            Cache = cache,
            Timed = timed,
        };
        GenerationData.CompareRanks(worker);
        worker = LinkBatchChoice.Agree(worker);
        data.KeepBatch(worker.Options);
        splitJob = FitToMemory(worker);
        worker = worker with { Options = splitJob };
        if (supervisor.Log is not null) worker = worker with { Restarts = group!.GatherObjects(worker.Place.Restarts).Sum() };
        worker.Options.Context.Phases.Enter(JobPhase.Fit);
        return worker;
    }

    /// <summary>Returns the job with the micro-batches that fit. Collective.</summary>
    private PreparedJob FitToMemory(Worker worker)
    {
        // In later generations, this worker's own tensors fill the GPU.
        gpuBudget ??= GpuBudget.Measure(device);
        (PreparedJob job, long? free) = MicroBatchChoice.Agree(worker, gpuBudget);
        // An elastic job that has trained must not end with a refusal, which would save nothing.
        if (worker.Group is not { Generation: > 0 }) GpuBudget.Check(job, free, speaks: (worker.Group?.Rank ?? place.Rank) == 0);
        return job;
    }

    /// <summary>Lets the first ranks fit a network alone, if the placement says so. A learner places its fits itself.</summary>
    private async Task<Worker> FormTeamAsync(Worker worker)
    {
        if (NeedsCheckpoint(worker))
        {
            supervisor.DropSurvivingState();
            if (!worker.IsSuccessor) RecallLastStep(worker);
            worker = worker with { Options = worker.Options with { Checkpoints = worker.Options.Checkpoints with { Resume = true } } };
        }

        bool leavesRanksOut = worker.Options.Network is not null && worker.FitWorkers < worker.Options.WorldSize;
        if (!leavesRanksOut) return worker;
        var teams = FitTeams.Split(worker.Group!, worker.FitWorkers!.Value);
        NetworkTeam team = supervisor.DisposeWithGeneration(new NetworkTeam(teams, worker.Options.Task.Traits.EncodesRows));
        team.CopyRows(worker.Splits);
        watch = supervisor.DisposeWithGeneration(await FitWatch.StartAsync(worker, supervisor.Control, isWaiting: !team.IsMember, Token));
        return await team.EnterAsync(worker, watch);
    }

    /// <summary>Returns whether a checkpoint is all that is left of the job's latest steps. Collective.</summary>
    private bool NeedsCheckpoint(Worker worker)
    {
        if (supervisor.Log is null || worker.Group is not { Generation: > 0 } group) return false;
        string? run = CheckpointSettings.RunOf(worker.Options.RunDirectory);
        // Every worker that had trained may have failed at once.
        if (!worker.IsSuccessor) return group.GatherObjects(run is not null && File.Exists(Path.Combine(run, RunFiles.Membership)))[0];
        // Ranks that only wait have the state of the last generation's start.
        if (worker.Options.Network is null || FitWorkerSettings.Read(worker.Options.Spec) is null) return false;
        long stored = supervisor.CheckpointOptions is { } saving ? UnsavedSteps.FindStoredStep(saving) ?? 0 : 0;
        return group.GatherObjects(stored).Max() > (supervisor.SurvivingStep ?? 0);
    }

    /// <summary>Reads from the run's metrics how far the lost workers had trained. Collective.</summary>
    private void RecallLastStep(Worker worker)
    {
        string? run = CheckpointSettings.RunOf(worker.Options.RunDirectory);
        string? metrics = Directory.Exists(run) ? RunReader.MetricFiles(run).Values.FirstOrDefault() : null;
        long recorded = metrics is not null && RunReader.ReadLastSteps(metrics) is [.., { Step: { } step }] ? step : 0;
        long[] ofRanks = worker.Group!.GatherObjects(recorded);
        supervisor.Log!.RestoreReachedStep(ofRanks.Max());
    }

    /// <summary>Takes the fit's figures with the ranks that have fitted. Afterwards all ranks are together again.</summary>
    private async Task<RunResult?> MeasureAsync(Worker worker, IWorkerFit fit)
    {
        RunResult? result = await fit.MeasureAsync(watch.Token);
        if (worker.Team is null)
        {
            watch = supervisor.DisposeWithGeneration(await FitWatch.StartAsync(worker, supervisor.Control, isWaiting: false, Token));
        }

        watch.EndFit();
        if (worker.Everyone is { WorldSize: > 1 } everyone) NoticeLog.Record(everyone.GatherObjects(NoticeLog.All).SelectMany(all => all));
        return result;
    }

    /// <summary>Scores the model, and writes it on the rank that has a folder. Returns null on a rank that takes no part.</summary>
    private static async Task<ScoredModel?> ScoreAndSaveAsync(Worker worker, IWorkerFit fit, string? folder)
    {
        ProcessGroup? group = worker.Team is { IsHelpedToScore: true } ? worker.Everyone : worker.Group;
        if (worker.Team is { IsMember: false, IsHelpedToScore: false }) return null;
        TaskData data = worker.Options.Data;
        bool isDivided = (data.Splits?.Train.RowPartition ?? data.Splits?.Test.RowPartition) is not null;
        bool scoresTogether = data is { IsScored: true, HasRankShards: false }
            && (worker.Options.Strategy.Traits.ScoresTogether || isDivided);
        ReadingGroup? peers = folder is null ? null : ReadingGroup.Alone;
        if (scoresTogether && group is { WorldSize: > 1 }) peers = new SharedReading(group);

        TrainedSamples? samples = peers is null ? null : data.Record(peers);
        SavedModel saved = await fit.SaveAsync(folder, peers);
        if (samples is not null && saved.SampleHashes is { } hashes) samples = samples with { Hashes = hashes };
        return new(saved, samples);
    }

    /// <summary>Rank 0 summarizes and commits the run. The other ranks keep their state until it has, so they can take over.</summary>
    private async Task CommitAsync(Worker worker, RunResult? result, ScoredModel? model)
    {
        if (result is not null)
        {
            summary = await result.CommitAsync(model!, Token);
            rejection = result.Rejection;
            supervisor.MarkModelStored();
            result.Conclude(summary);
        }

        watch.Finish(isDelivered: result is not null && supervisor.Log is null);
        supervisor.MarkModelStored();
        folds.DeleteCheckpoints();
        if (supervisor.Log is null && worker.Everyone is { } everyone) worker.Options.Context.ShareResult?.Invoke(everyone, summary);
    }

    private void ReportUnsavedSteps()
    {
        if (supervisor.Group is not { Rank: > 0 }) supervisor.ReportUnsavedSteps();
    }

    /// <summary>Saves on SIGUSR1, and gives Ctrl-C and SIGTERM the grace period of a save.</summary>
    private void HandleSignals()
    {
        interruption.SavesOnStop = true;
        if (!HostProcess.HandlesSignals) return;
        saveSignal ??= SystemProcesses.Current.Handle(ProcessSignal.Save, supervisor.Control.RequestCheckpoint);
    }
}
