using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Core.Platform;
using Skein.Core.Runs;
using Skein.Hosting;
using Skein.Hosting.Observability;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Elastic;
using Skein.Training.LibTorch;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>One worker of <c>skein train</c>: the whole job when it runs alone, one rank of it when a launcher started it.</summary>
internal static class TrainWorker
{
    /// <summary>Trains, and returns the summary on rank 0.</summary>
    /// <param name="options">The job.</param>
    /// <param name="interruption">Stops it; after a SIGTERM, it saves first.</param>
    public static async Task<TrainSummary?> RunAsync(TrainOptions options, Interruption interruption)
    {
        options.Phases.Enter(JobPhase.Start);
        ProcessGroupOptions place = LauncherEnvironment.Read();
        if (options.RunDirectory is { } run) place = place with { FlightRecorderDirectory = run };
        // Skein's launcher restores the files of a refused job itself; srun, mpirun and torchrun do not.
        bool isOnItsOwn = LauncherEnvironment.HasRank()
            && place.FlightRecorderDirectory is { } folder && !RunDirectoryLock.IsKeptByLauncher(folder);
        place = place with { StagesFlightRecorder = isOnItsOwn, Backend = BackendSettings.Read(options.Spec) };
        place = place with { Transport = options.Transport ?? place.Transport, Algorithm = options.Algorithm ?? place.Algorithm };
        using TelemetryExport? export = options.Telemetry.Start(place);
        await options.Runner.InstallLibTorch();
        WorkerMemory.Prepare(options);
        NativeLibTorch.Load();
        Device device = DeviceChoice.Find(options.Device);
        using IDisposable? tf32 = PrecisionSettings.AllowTf32(options);
        using IDisposable? determinism = options.Spec.Deterministic ? DeterministicKernels.Enable() : null;

        if (place.Elastic is null && !options.UsesThreads)
        {
            var worker = new Worker(options, place, null, device);
            return await TerminationWatch.RunAsync(() => TrainAsync(worker, interruption), worker.Resting, interruption);
        }

        if (options.Data is not null) options = await LoadAsync(options, interruption.Token);
        if (options.UsesThreads)
        {
            using TaskData shared = options.Data!;
            return await ThreadWorkers.RunAsync(
                options.WorldSize, place, rank => TrainAsync(new(options, rank, null, device), interruption));
        }

        return await RunElasticAsync(new(options, place, null, device), interruption);
    }

    /// <summary>Trains as one worker of an elastic job, and returns the summary if it ends as rank 0.</summary>
    public static Task<TrainSummary?> RunElasticAsync(Worker worker, Interruption interruption)
    {
        return TerminationWatch.RunAsync(RunAsync, worker.Resting, interruption);

        async Task<TrainSummary?> RunAsync()
        {
            using var data = new ElasticData(worker.Options);
            return await (worker.Options.Network is null
                ? LearnElasticAsync(worker, data, interruption)
                : TrainElasticAsync(worker, data, interruption));
        }
    }

    private static async Task<TrainSummary?> TrainAsync(Worker alone, Interruption interruption)
    {
        (TrainOptions options, ProcessGroupOptions place, ProcessGroup? group, Device device) = alone;
        try
        {
            if (WorkerData.IsReadTogether(options))
            {
                group = await ProcessGroup.InitializeAsync(place, interruption.Token);
                options = WorkerData.Prepare(options, group);
            }

            // Otherwise before the rendezvous, so that every rank reports missing data at once.
            using TaskData? own = options.UsesThreads ? null : options.Data;
            if (own is not null) options = await LoadAsync(options, interruption.Token);
            if (options.Strategy.HasGroup) group ??= await ProcessGroup.InitializeAsync(place, interruption.Token);
            Worker worker = WorkerFit.Plan(new(options, place, group, device) { Resting = alone.Resting }, interruption.Token);
            // A learner places its fits itself.
            bool leavesRanksOut = options.Network is not null && worker.FitWorkers < options.WorldSize;
            TrainSummary? summary = await (leavesRanksOut ? FirstTeamFit.RunAsync(worker, interruption) : FitAsync(worker, interruption));
            if (group is not null) options.Runner.Ranks?.ShareResult(group, summary);
            return summary;
        }
        catch (Exception error) when (error is not (SkeinException or OperationCanceledException))
        {
            // An estimate gives better advice than that for weights which do not fit.
            Exception cause = error is DeviceOutOfMemoryException && options.Network?.EstimateMemory is not null
                ? error.InnerException!
                : error;
            var full = DeviceOutOfMemoryException.From(cause, $"{device}", capacity => MemoryAdvice.ForFullGpu(options, capacity));
            group?.ExplainLeaving(full ?? error);
            if (full is not null) throw full;
            throw;
        }
        finally
        {
            if (group is not null) await group.DisposeAsync();
        }
    }

    private static async Task<TrainSummary?> FitAsync(Worker worker, Interruption interruption)
    {
        await using WorkerFit training = worker.Options.Network is null
            ? await LearnerFit.JoinAsync(worker, interruption.Token)
            : await NetworkFit.JoinAsync(worker, interruption.Token);
        using IDisposable? save = SaveOnSignal(training.RequestCheckpoint, interruption);
        try
        {
            TrainingReport report = await training.FitAsync(interruption.Token);
            return await training.ReportAsync(report, null, interruption.Token);
        }
        catch (Exception error) when (FailedFit.LeavesWork(error) && !interruption.Token.IsCancellationRequested)
        {
            training.SaveAfterFailure();
            throw;
        }
    }

    private static async Task<TrainSummary?> TrainElasticAsync(Worker worker, ElasticData data, Interruption interruption)
    {
        (TrainOptions options, ProcessGroupOptions place, NetworkFit? training) = (worker.Options, worker.Place, null);
        ElasticTrainer<(Tensor Features, Tensor Labels)>? job = null;
        int together = options.WorldSize / options.Strategy.DataWorkers(options.WorldSize);
        await using var trainer = job = new ElasticTrainer<(Tensor Features, Tensor Labels)>(
            async group =>
            {
                // The first group may have failed before its first step.
                bool isSuccessor = job!.Report.Generations.Count > 0;
                await data.EnterAsync(group, interruption.Token);
                training = await NetworkFit.JoinAsync(InGeneration(worker, data.Options, group, isSuccessor), interruption.Token);
                return training.Trainer;
            },
            place with { Elastic = place.Elastic! with { Multiple = together } })
        {
            Redundancy = ElasticSettings.ChooseRedundancy(options, place),
            Resting = worker.Resting,
            Released = _ => training!.DisposeAsync(),
        };
        using IDisposable? save = SaveOnSignal(trainer.RequestCheckpoint, interruption);
        TrainSummary? summary = null;
        await trainer.FitAsync(
            () => (data.Options.Data!.Splits!.Train, data.Options.Epochs),
            async report => summary = await training!.ReportAsync(report, trainer.Report, interruption.Token), interruption.Token);
        return summary;
    }

    private static async Task<TrainSummary?> LearnElasticAsync(Worker worker, ElasticData data, Interruption interruption)
    {
        (LearnerFit? training, TrainSummary? summary) = (null, null);
        await using var elastic = new ElasticLearner(worker.Place, worker.Resting);
        using IDisposable? save = SaveOnSignal(elastic.Request.Set, interruption);
        await elastic.RunAsync(RunAsync, () => Interlocked.Exchange(ref training, null)?.DisposeAsync() ?? default, interruption.Token);
        return summary;

        async Task<bool> RunAsync(ProcessGroup group)
        {
            await data.EnterAsync(group, interruption.Token);
            training = await LearnerFit.JoinAsync(InGeneration(worker, data.Options, group, !elastic.Log.IsFirst), interruption.Token);
            if (training.Fit(group, elastic, interruption.Token) is not { } report) return false;
            summary = await training.ReportAsync(report, elastic.Log.Report, interruption.Token);
            return true;
        }
    }

    private static Worker InGeneration(Worker worker, TrainOptions sized, ProcessGroup group, bool isSuccessor)
    {
        // Every worker that had trained may have failed at once, leaving only checkpoints.
        bool resumes = !isSuccessor && group.Generation > 0 && group.GatherObjects(HasTrained(sized))[0];
        if (resumes) sized = sized with { Checkpoints = sized.Checkpoints with { Resume = true } };
        // An elastic job has no folds, so there is nothing to cancel.
        return WorkerFit.Plan(worker with { Options = sized, Group = group, IsSuccessor = isSuccessor }, CancellationToken.None);
    }

    private static async Task<TrainOptions> LoadAsync(TrainOptions options, CancellationToken cancellationToken)
    {
        options = await WorkerData.LoadAsync(options, cancellationToken);
        if (Workload.Registered.Any(known => known.Name == options.Spec.Workload)) await CheckCustomWorkloadAsync(options);
        options.Phases.Enter(JobPhase.Start);
        return options;
    }

    /// <summary>Evaluates a few samples, so that a model that does not fit its data or loss is refused before any file changes.</summary>
    private static async Task CheckCustomWorkloadAsync(TrainOptions options)
    {
        TrainingData data = options.Data!.Splits!;
        // Embedding tables that belong on parameter servers may not fit into this process.
        if (options.Strategy.Embedding is not null) return;
        if (options.Workload.Evaluate is not null && (data.Train, data.Test) is not (InMemoryDataset, InMemoryDataset))
        {
            throw new UsageException($"{options.Workload.Name} sets Evaluate, which needs both splits as {nameof(InMemoryDataset)}s");
        }

        using nn.Module<Tensor, Tensor> model = options.Workload.CreateModel(options.Model, options.Seed);
        if (model is MultiTensorModel && TrainConfiguration.Of(options).Schedule is not null)
        {
            throw new UsageException(
                $"the pipeline of --strategy {options.Strategy.Name} passes one tensor from layer to layer, but the model {options.Model} "
                + $"is a {nameof(MultiTensorModel)}: use --strategy ddp or sharded");
        }

        var trainer = new Trainer(model, parameters => OptimizerChoice.Create(options, parameters), options.Workload.Objective);
        using Strategy strategy = trainer.Strategy;
        try
        {
            using InMemoryDataset sample = NetworkData.SampleOf(data.Train, 2);
            await trainer.EvaluateAsync(sample);
        }
        catch (Exception error) when (error is ExternalException or ArgumentException or InvalidOperationException)
        {
            throw new UsageException(
                $"the model {options.Model} and the loss of {options.Workload.Name} fail on its first samples: "
                + error.Message.Split('\n')[0]);
        }
    }

    private static bool HasTrained(TrainOptions options) =>
        (options.RunDirectory ?? RunFiles.LauncherDirectory) is { } run && File.Exists(Path.Combine(run, RunFiles.Membership));

    /// <summary>Saves on a SIGUSR1, and on a SIGTERM before it ends.</summary>
    public static IDisposable? SaveOnSignal(Action save, Interruption interruption)
    {
        interruption.Terminating = save;
        return HostProcess.HandlesSignals ? SystemProcesses.Current.Handle(ProcessSignal.Save, save) : null;
    }
}
