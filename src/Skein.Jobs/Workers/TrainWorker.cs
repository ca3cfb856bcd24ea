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
        ProcessGroupOptions place = LauncherEnvironment.Read();
        if (options.RunDirectory is { } run) place = place with { FlightRecorderDirectory = run };
        // Skein's launcher restores the files of a refused job itself; srun, mpirun and torchrun do not.
        bool isOnItsOwn = LauncherEnvironment.HasRank()
            && place.FlightRecorderDirectory is { } folder && !RunDirectoryLock.IsKeptByLauncher(folder);
        place = place with { StagesFlightRecorder = isOnItsOwn };
        place = place with { Transport = options.Transport ?? place.Transport, Algorithm = options.Algorithm ?? place.Algorithm };
        using TelemetryExport? export = options.Telemetry.Start(place);
        await options.Runner.InstallLibTorch();
        WorkerMemory.Prepare(options);
        NativeLibTorch.Load();
        Device device = DeviceChoice.Find(options.Device, place.LocalRank);

        if (place.Elastic is null && !options.UsesThreads) return await TrainAsync(options, place, device, null, interruption);
        using TrainingData data = await WorkerData.LoadAsync(options, interruption.Token);
        options = await FitToAsync(options, data);
        bool learns = TaskRegistry.Named(options.Workload.Name) is ILearnerTask;
        return options.UsesThreads
            ? await ThreadWorkers.RunAsync(options.WorldSize, place, rank => TrainAsync(options, rank, device, data, interruption))
            : learns ? await LearnElasticAsync(options, place, device, data, interruption)
            : await TrainElasticAsync(options, place, device, data, interruption);
    }

    private static async Task<TrainSummary?> TrainAsync(
        TrainOptions options, ProcessGroupOptions place, Device device, TrainingData? shared, Interruption interruption)
    {
        ProcessGroup? group = null;
        try
        {
            if (SharedReading.AppliesTo(options))
            {
                group = await ProcessGroup.InitializeAsync(place, interruption.Token);
                options.Runner.Ranks?.CheckRows(group);
                options = WorkerData.Prepare(options, group);
            }

            // Otherwise before the rendezvous, so that every rank reports missing data at once.
            using TrainingData? own = shared is null ? await WorkerData.LoadAsync(options, interruption.Token) : null;
            if (own is not null) options = await FitToAsync(options, own);
            if (options.Strategy.HasGroup) group ??= await ProcessGroup.InitializeAsync(place, interruption.Token);
            await using WorkerTraining training =
                await WorkerTraining.JoinAsync(options, place, group, device, own ?? shared!, isSuccessor: false, interruption.Token);
            using IDisposable? save = SaveOnSignal(training.RequestCheckpoint, interruption);
            TrainingReport report = await training.FitAsync(interruption.Token);
            TrainSummary? summary = await training.ReportAsync(report, null, interruption.Token);
            if (group is not null) options.Runner.Ranks?.ShareResult(group, summary);
            return summary;
        }
        catch (Exception error) when (error is not (SkeinException or OperationCanceledException))
        {
            group?.ExplainLeaving(error);
            throw;
        }
        finally
        {
            if (group is not null) await group.DisposeAsync();
        }
    }

    private static async Task<TrainSummary?> TrainElasticAsync(
        TrainOptions options, ProcessGroupOptions place, Device device, TrainingData data, Interruption interruption)
    {
        WorkerTraining? training = null;
        ElasticTrainer<(Tensor Features, Tensor Labels)>? job = null;
        int together = options.WorldSize / options.Strategy.DataWorkers(options.WorldSize);
        await using var trainer = job = new ElasticTrainer<(Tensor Features, Tensor Labels)>(
            async group =>
            {
                // The first group may have failed before its first step.
                bool isSuccessor = job!.Report.Generations.Count > 0;
                TrainOptions sized = ForGeneration(options, group, isSuccessor);
                training = await WorkerTraining.JoinAsync(sized, place, group, device, data, isSuccessor, interruption.Token);
                return training.Trainer;
            },
            place with { Elastic = place.Elastic! with { Multiple = together } })
        {
            Redundancy = options.Redundancy ?? (options.Strategy.DividesState ? new Redundancy(1) : null),
            Released = _ => training!.DisposeAsync(),
        };
        using IDisposable? save = SaveOnSignal(trainer.RequestCheckpoint, interruption);
        TrainSummary? summary = null;
        await trainer.FitAsync(
            data.Train, options.Epochs, async report => summary = await training!.ReportAsync(report, trainer.Report, interruption.Token),
            interruption.Token);
        return summary;
    }

    private static async Task<TrainSummary?> LearnElasticAsync(
        TrainOptions options, ProcessGroupOptions place, Device device, TrainingData data, Interruption interruption)
    {
        (WorkerTraining? training, TrainSummary? summary) = (null, null);
        await using var elastic = new ElasticLearner(place);
        using IDisposable? save = SaveOnSignal(elastic.Request.Set, interruption);
        await elastic.RunAsync(RunAsync, () => Interlocked.Exchange(ref training, null)?.DisposeAsync() ?? default, interruption.Token);
        return summary;

        async Task<bool> RunAsync(ProcessGroup group)
        {
            TrainOptions sized = ForGeneration(options, group, isSuccessor: !elastic.Log.IsFirst);
            training = await WorkerTraining.JoinAsync(sized, place, group, device, data, !elastic.Log.IsFirst, interruption.Token);
            if (training.Fit(elastic, interruption.Token) is not { } report) return false;
            summary = await training.ReportAsync(report, elastic.Log.Report, interruption.Token);
            return true;
        }
    }

    private static TrainOptions ForGeneration(TrainOptions options, ProcessGroup group, bool isSuccessor)
    {
        TrainOptions sized = JobResolver.Resize(options, group.WorldSize);
        // Every worker that had trained may have failed at once, leaving only checkpoints.
        return !isSuccessor && group.Generation > 0 && group.GatherObjects(HasTrained(options))[0]
            ? sized with { Checkpoints = sized.Checkpoints with { Resume = true } }
            : sized;
    }

    private static async Task<TrainOptions> FitToAsync(TrainOptions options, TrainingData data)
    {
        options = JobResolver.FillDefaults(options, data.Fitted);
        await CheckCustomWorkloadAsync(options, data);
        return options;
    }

    /// <summary>Evaluates a few samples, so that a model that does not fit its data or loss is refused before any file changes.</summary>
    private static async Task CheckCustomWorkloadAsync(TrainOptions options, TrainingData data)
    {
        // Embedding tables that belong on parameter servers may not fit into this process.
        if (!Workload.Registered.Any(known => known.Name == options.Workload.Name) || options.Strategy.Embedding is not null) return;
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
            using InMemoryDataset sample = DataSample.Of(data.Train, 2);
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
    private static IDisposable? SaveOnSignal(Action save, Interruption interruption)
    {
        if (!HostProcess.HandlesSignals) return null;
        interruption.Terminating = save;
        return SystemProcesses.Current.Handle(ProcessSignal.Save, save);
    }
}
