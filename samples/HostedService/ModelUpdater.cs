using Skein.Edge;

namespace HostedService;

/// <summary>Serves the database's latest usable version of the model, whichever instance of the service has trained it.</summary>
internal sealed class ModelUpdater(Database database, ServedModel<Flat> model, ILogger<ModelUpdater> logger)
{
    private long servedId;

    /// <summary>The id of the last rental that the served version was trained on; 0 without a version.</summary>
    public long LastRental { get; private set; }

    public async Task LoadLatestAsync(CancellationToken token)
    {
        await foreach (StoredModel stored in database.ReadModelsAsync(afterId: servedId, token))
        {
            try
            {
                await model.LoadAsync(stored.Content, token);
                servedId = stored.Id;
                LastRental = stored.LastRental;
                logger.LogInformation("Serving version {Version}, trained on the rentals up to {LastRental}", servedId, LastRental);
                return;
            }
            catch (InvalidDataException error)
            {
                // It is damaged, or needs a column that Flat no longer has. An earlier version serves until the next one is trained.
                logger.LogWarning("Skipping version {Version}: {Problem}", stored.Id, error.Message);
            }
        }
    }
}
