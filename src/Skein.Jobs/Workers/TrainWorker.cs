using System.Runtime.InteropServices;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Launching;
using Skein.Hosting.Observability;
using Skein.Jobs.Results;
using Skein.Training.Data;
using Skein.Training.Kernels;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Jobs.Workers;

/// <summary>Sets up the process of a worker of <c>skein train</c>, and runs its <see cref="WorkerJob"/>.</summary>
internal static class TrainWorker
{
    /// <summary>Trains, and returns the summary on rank 0.</summary>
    /// <param name="options">The job.</param>
    /// <param name="interruption">Stops it, after a save.</param>
    public static async Task<TrainSummary?> RunAsync(ValidatedJob options, Interruption interruption)
    {
        options.Context.Phases.Enter(JobPhase.Start);
        ProcessGroupOptions place = LauncherEnvironment.Read();
        if (options.RunDirectory is { } run) place = place with { FlightRecorderDirectory = run };
        // Skein's launcher restores the files of a refused job itself; srun, mpirun and torchrun do not.
        bool isOnItsOwn = LauncherEnvironment.HasRank()
            && place.FlightRecorderDirectory is { } folder && !RunDirectoryLock.IsKeptByLauncher(folder);
        place = place with { StagesFlightRecorder = isOnItsOwn, Backend = BackendSettings.Read(options.Spec) };
        place = place with { Transport = options.Transport ?? place.Transport, Algorithm = options.Algorithm ?? place.Algorithm };
        using TelemetryExport? export = options.Telemetry.Start(place);
        await options.Context.Host.InstallLibTorch();
        WorkerMemory.Prepare(options);
        NativeLibTorch.Load();
        using IDisposable generator = HostGenerator.Preserve();
        Device device = DeviceChoice.Find(options.Device);
        using IDisposable? tf32 = PrecisionSettings.AllowTf32(options);
        using IDisposable? exact = Cudnn.UseFloat32(device);
        using IDisposable? determinism = options.Spec.Deterministic ? DeterministicKernels.Enable() : null;
        using IDisposable? unfused = options.Spec.Unfused ? FusedOperator.ExcludeGpus() : null;

        // Before the rendezvous, so that every rank reports missing data at once.
        if (options is PreparedJob prepared) options = await LoadAsync(prepared, interruption.Token);
        if (!options.UsesThreads) return await WorkerJob.RunAsync(options, place, device, interruption);

        using TaskData shared = ((PreparedJob)options).Data;
        return await ThreadWorkers.RunAsync(
            options.WorldSize, place, rank => WorkerJob.RunAsync(options, rank, device, interruption));
    }

    private static async Task<PreparedJob> LoadAsync(PreparedJob options, CancellationToken cancellationToken)
    {
        TaskData data = options.Data;
        try
        {
            options = await WorkerData.LoadAsync(options, cancellationToken);
            if (Workload.Registered.Any(known => known.Name == options.Spec.Workload)) await CheckCustomWorkloadAsync(options);
            options.Context.Phases.Enter(JobPhase.Start);
            return options;
        }
        catch
        {
            data.Dispose();
            throw;
        }
    }

    /// <summary>Evaluates a few samples, so that a model that does not fit its data or loss is refused before any file changes.</summary>
    private static async Task CheckCustomWorkloadAsync(PreparedJob options)
    {
        TrainingData data = options.Data.Splits!;
        // Embedding tables that belong on parameter servers may not fit into this process.
        if (options.Strategy.Embedding is not null) return;
        if (options.Workload.Evaluate is not null && (data.Train, data.Test) is not (InMemoryDataset, InMemoryDataset))
        {
            throw new UsageException($"{options.Workload.Name} sets Evaluate, which needs both splits as {nameof(InMemoryDataset)}s");
        }

        using nn.Module<Tensor, Tensor> model = options.Workload.CreateModel(options.Model, options.Seed);
        using var strategy = new SingleProcess();
        var trainer = new Trainer(model, parameters => OptimizerChoice.Create(options, parameters), options.Workload.Objective)
        {
            Strategy = strategy,
        };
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
}
