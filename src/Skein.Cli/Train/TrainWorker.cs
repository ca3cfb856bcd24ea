using System.Runtime.InteropServices;
using Skein.Cli.LibTorch;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Observability;
using Skein.Training;
using Skein.Training.Elastic;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Train;

/// <summary>One worker of <c>skein train</c>: the whole job when it runs alone, one rank of it when a launcher started it.</summary>
internal static class TrainWorker
{
    /// <summary>Trains and, on rank 0, writes the run directory and the summary.</summary>
    /// <param name="options">What was asked for.</param>
    /// <param name="interruption">Ends it; a SIGTERM once it is saved.</param>
    /// <returns>0. What goes wrong is thrown; the command's entry turns it into a line on stderr and an exit code.</returns>
    /// <exception cref="UsageException">A rule of the compression is for no parameter.</exception>
    public static async Task<int> RunAsync(TrainOptions options, Interruption interruption)
    {
        ProcessGroupOptions place = LauncherEnvironment.Read();
        if (options.RunDirectory is { } run) place = place with { FlightRecorderDirectory = run };
        place = place with { Transport = options.Transport ?? place.Transport, Algorithm = options.Algorithm ?? place.Algorithm };
        using TelemetryExport? export = options.Telemetry.Start(place);
        await LibTorchFetch.EnsureLoadedAsync();
        Device device = DeviceChoice.Find(options.Device, place.LocalRank);

        // Before the ranks meet: what is missing on all is then said at once and by each.
        await ExternalFiles.FetchAsync(options.Workload, interruption.Token);
        using WorkloadData data = await options.Workload.LoadDataAsync(interruption.Token);
        await (place.Elastic is null
            ? TrainAsync(options, place, device, data, interruption)
            : TrainElasticAsync(options, place, device, data, interruption));
        return 0;
    }

    private static async Task TrainAsync(
        TrainOptions options, ProcessGroupOptions place, Device device, WorkloadData data, Interruption interruption)
    {
        await using ProcessGroup? group =
            options.Strategy.HasGroup ? await ProcessGroup.InitializeAsync(place, interruption.Token) : null;
        try
        {
            await using WorkerTraining training =
                await WorkerTraining.JoinAsync(options, place, group, device, data, goesOn: false, interruption.Token);
            using PosixSignalRegistration save = SaveOnSignal(training.Trainer.RequestCheckpoint, interruption);
            TrainingReport report = await training.FitAsync(interruption.Token);
            await training.ReportAsync(report, null, interruption.Token);
        }
        catch (Exception error) when (error is not (SkeinException or OperationCanceledException))
        {
            group?.ExplainLeaving(error);
            throw;
        }
    }

    private static async Task TrainElasticAsync(
        TrainOptions options, ProcessGroupOptions place, Device device, WorkloadData data, Interruption interruption)
    {
        WorkerTraining? training = null;
        ElasticTrainer<(Tensor Features, Tensor Labels)>? job = null;
        int together = options.WorldSize / options.Strategy.DataWorkers(options.WorldSize);
        await using var trainer = job = new ElasticTrainer<(Tensor Features, Tensor Labels)>(
            async group =>
            {
                // Whoever met first may have been lost before anything was trained.
                bool goesOn = job!.Report.Generations.Count > 0;
                TrainOptions sized = options.For(group.WorldSize);
                // Or all who had trained were lost at once, and have left their checkpoints only.
                if (!goesOn && group.Generation > 0 && group.GatherObjects(RunDirectory.HasTrained(options.RunDirectory))[0])
                {
                    sized = sized with { Checkpoints = sized.Checkpoints with { Resume = true } };
                }

                training = await WorkerTraining.JoinAsync(sized, place, group, device, data, goesOn, interruption.Token);
                return training.Trainer;
            },
            place with { Elastic = place.Elastic! with { Multiple = together } })
        {
            Redundancy = options.Redundancy ?? (options.Strategy.DividesState ? new Redundancy(1) : null),
            GenerationBegan = generation => training!.Add(generation),
            Released = _ => training!.DisposeAsync(),
        };
        using PosixSignalRegistration save = SaveOnSignal(trainer.RequestCheckpoint, interruption);
        await trainer.FitAsync(
            data.Train, options.Epochs, report => training!.ReportAsync(report, trainer.Report, interruption.Token), interruption.Token);
    }

    /// <summary>Saves on a SIGUSR1, and on a SIGTERM before it ends.</summary>
    private static PosixSignalRegistration SaveOnSignal(Action save, Interruption interruption)
    {
        const PosixSignal User1 = (PosixSignal)10;
        interruption.Terminating = save;
        return PosixSignalRegistration.Create(User1, context =>
        {
            context.Cancel = true;
            save();
        });
    }
}
