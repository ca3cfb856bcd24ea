using System.Collections.Concurrent;
using Grpc.Core;
using Skein.Federated.Server.FrontEnd;

namespace Skein.Federated.Server.Publishing;

/// <summary>Serves the latest published model in any phase of any training, from one copy of each file. Thread-safe.</summary>
internal sealed class PublishedSource(
    CoordinatorStore store, Publisher publisher, TrainingWatch watch, PackageSource packages, FederatedServerOptions options) : IDisposable
{
    private readonly SemaphoreSlim reading = new(1);
    private readonly Dictionary<PublishedFile, StoredFile> files = [];
    private readonly ConcurrentDictionary<int, bool> served = new();

    /// <summary>Notes that a device needs nothing more from this training.</summary>
    public void Release(int client) => served[client] = true;

    public bool IsReleased(int client) => served.ContainsKey(client);

    /// <summary>Returns the latest publication, or an empty offer.</summary>
    public async Task<PublishedOffer> OfferAsync(int client, int known)
    {
        bool isFinished = watch.Started.IsCompleted && watch.Current.IsFinished;
        PublishedOffer offer = (await publisher.ReadLatestAsync().ConfigureAwait(false))?.ToOffer() ?? new();
        if (isFinished && offer.Number == known) Release(client);
        offer.IsFinished = isFinished;
        return offer;
    }

    /// <summary>Sends the requested file of a publication, or says that it is missing.</summary>
    public async Task SendAsync(PackageRequest request, IServerStreamWriter<PackagePart> parts, CancellationToken cancellationToken)
    {
        if (!Enum.IsDefined(request.File)) throw UpdateReceiver.Refusal($"there is no published file {request.File}");
        Publication? latest = await publisher.ReadLatestAsync().ConfigureAwait(false);
        if (latest?.Model.Number != request.Published) latest = null;
        if (request.File == PublishedFile.TrainingPackage && latest?.Model.Training == options.Run + 1)
        {
            await packages.SendAsync(request, parts, cancellationToken).ConfigureAwait(false);
        }
        else if (latest is not null && await ReadAsync(latest, request.File, cancellationToken).ConfigureAwait(false) is { } file)
        {
            await PackageSource.SendAsync(file.Content, file.Hash, request, parts, cancellationToken).ConfigureAwait(false);
        }
        else
        {
            await parts.WriteAsync(new PackagePart { IsMissing = true }, cancellationToken).ConfigureAwait(false);
        }
    }

    public void Dispose() => reading.Dispose();

    private async Task<StoredFile?> ReadAsync(Publication publication, PublishedFile file, CancellationToken cancellationToken)
    {
        string name = publication.NameFile(file);
        await reading.WaitAsync(cancellationToken).ConfigureAwait(false);
        try
        {
            if (files.TryGetValue(file, out StoredFile? known) && known.Name == name) return known;
            if (await store.ReadAsync(name).ConfigureAwait(false) is not { } content) return null;
            return files[file] = new(name, content, CoordinatorStore.HashOf(content));
        }
        finally
        {
            reading.Release();
        }
    }

    private sealed record StoredFile(string Name, byte[] Content, string Hash);
}
