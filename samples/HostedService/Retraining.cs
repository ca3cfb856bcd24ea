using Skein.Export;
using Skein.Jobs;

namespace HostedService;

/// <summary>Trains and stores a new version of the model whenever there are rentals that the served version has not seen.</summary>
internal sealed class Retraining(Database database, ModelUpdater updater, Settings settings, ILogger<Retraining> logger)
    : BackgroundService, IProgress<JobProgress>
{
    public void Report(JobProgress value) => logger.LogDebug("Trained {Step} steps: {Progress}", value.Step, value);

    protected override async Task ExecuteAsync(CancellationToken stoppingToken)
    {
        using var timer = new PeriodicTimer(settings.Interval);
        do
        {
            try
            {
                await updater.LoadLatestAsync(stoppingToken);
                long lastRental = await database.FindLastRentalAsync(stoppingToken);
                if (lastRental <= updater.LastRental) continue;
                await RetrainAsync(lastRental, stoppingToken);
                await updater.LoadLatestAsync(stoppingToken);
            }
            catch (Exception error) when (!stoppingToken.IsCancellationRequested)
            {
                // An exception that left this method would stop the host, although the served version still works.
                logger.LogError(error, "Retraining failed");
            }
        }
        while (await timer.WaitForNextTickAsync(stoppingToken));
    }

    private async Task RetrainAsync(long lastRental, CancellationToken stoppingToken)
    {
        // The token saves a checkpoint in the run directory. After a restart, the same call resumes it unless the rows have changed.
        logger.LogInformation("Training on the rentals up to {LastRental}", lastRental);
        JobSpec job = settings.Job with { Target = nameof(Rental.Rent), RunDirectory = Path.Combine(settings.State, "run") };
        var runner = new JobRunner { Logger = logger, Progress = this };
        using TableModel trained = await runner.TrainAsync(database.ReadRentalsAsync(lastRental, stoppingToken), job, stoppingToken);

        // The rest takes seconds, and so ignores the token: the host waits for it, and a finished model is not trained twice.
        string file = Path.Combine(settings.State, "rent.onnx");
        logger.LogInformation("Exporting {File}", file);
        await ModelExporter.ExportAsync(trained.Path, file);
        await database.AddModelAsync(lastRental, await File.ReadAllBytesAsync(file, CancellationToken.None));
    }
}
