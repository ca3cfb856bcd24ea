using System.Security.Cryptography;
using Google.Protobuf;
using Grpc.Core;
using Microsoft.Extensions.Logging;
using Skein.Federated.Server.Publishing;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>
/// Serves the training package, which is created once, when the first device without LibTorch asks; or the model of a run that only
/// scores. Thread-safe.
/// </summary>
internal sealed class PackageSource(CoordinatorStore store, ModelSlot model, FederatedServerOptions options)
{
    private readonly Lazy<Task<Package>> package =
        new(() => Task.Run(() => KeepAsync(Create(options, model.Preprocessing), store, options)));

    /// <summary>Sends the package from the requested offset, or only its hash if the device has it.</summary>
    /// <exception cref="RpcException">There is no package for this model.</exception>
    public async Task SendAsync(PackageRequest request, IServerStreamWriter<PackagePart> parts, CancellationToken cancellationToken)
    {
        if (options.GrowsTrees) throw DeviceSessions.NeedsTrees();
        if (options.CreateStrategy() is { Personalization: not null } strategy)
        {
            throw Refusal($"edge devices cannot keep the personal models of {strategy.GetType().Name}: use a LibTorch client");
        }

        if (options.CreateTrainingPackage is null)
        {
            throw Refusal($"it serves only LibTorch clients, because its {nameof(options.CreateTrainingPackage)} option is not set");
        }

        if (options.CreatePrivacy?.Invoke() is SamplePrivacy)
        {
            throw Refusal("edge devices do not support sample-level privacy: use a LibTorch client, or --privacy clients or updates");
        }

        if (model.Plan?.Categories.FirstOrDefault(static column => column.HasTokens) is { } text)
        {
            throw Refusal($"edge devices cannot tokenize the column '{text.Name}': use a LibTorch client, or remove it from the schema");
        }

        if (!model.Filled.IsCompleted && !options.OnlyScores)
        {
            await parts.WriteAsync(new PackagePart { NeedsStatistics = true }, cancellationToken).ConfigureAwait(false);
            return;
        }

        if (model.Network is { Signature.StatisticsLength: > 0 })
        {
            throw Refusal("edge devices cannot update the running statistics of batch normalization: use a LibTorch client");
        }

        (byte[] content, string hash, string? refusal) = await package.Value.WaitAsync(cancellationToken).ConfigureAwait(false);
        if (refusal is not null) throw Refusal(refusal);
        await SendAsync(content, hash, request, parts, cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Sends the part of any content that the device lacks.</summary>
    public static async Task SendAsync(
        byte[] content, string hash, PackageRequest request, IServerStreamWriter<PackagePart> parts, CancellationToken cancellationToken)
    {
        await parts.WriteAsync(new PackagePart { Hash = hash, Bytes = content.Length }, cancellationToken).ConfigureAwait(false);
        for (long start = request.Hash == hash ? Math.Max(0, request.Offset) : 0; start < content.Length; start += SharedVectors.PartBytes)
        {
            ReadOnlyMemory<byte> part = content.AsMemory((int)start, (int)Math.Min(SharedVectors.PartBytes, content.Length - start));
            await parts.WriteAsync(new PackagePart { Content = UnsafeByteOperations.UnsafeWrap(part) }, cancellationToken)
                .ConfigureAwait(false);
        }
    }

    private static RpcException Refusal(string reason) => new(new Status(StatusCode.FailedPrecondition, reason));

    // A later training cannot create this one's package, which devices need for its published model.
    private static async Task<Package> KeepAsync(Package created, CoordinatorStore store, FederatedServerOptions options)
    {
        if (created.Refusal is not null || options.OnlyScores) return created;
        try
        {
            await store.WriteAsync(Publication.NamePackage(options.Run + 1), created.Content).ConfigureAwait(false);
        }
        catch (IOException error)
        {
            options.Logger.LogWarning("edge devices will not get this training's model during a later one: {Reason}", error.Message);
        }

        return created;
    }

    private static Package Create(FederatedServerOptions options, string? preprocessing)
    {
        try
        {
            byte[] content = options.CreateTrainingPackage!(preprocessing);
            return new(content, Convert.ToHexStringLower(SHA256.HashData(content)), null);
        }
        catch (Exception error) when (error is not OutOfMemoryException)
        {
            // Whatever the cause, the LibTorch clients can continue.
            string refusal = $"this model cannot be trained without LibTorch: {error.Message}";
            options.Logger.LogWarning("edge devices are refused, because {Reason}", refusal);
            return new([], "", refusal);
        }
    }

    private sealed record Package(byte[] Content, string Hash, string? Refusal);
}
