using System.Security.Cryptography;
using Google.Protobuf;
using Grpc.Core;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Server.Grains;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Serves the training package, which is created once, when the first device without LibTorch asks. Thread-safe.</summary>
internal sealed class PackageSource(FederatedServerOptions options)
{
    private readonly Lazy<Task<Package>> package = new(() => Task.Run(() => Create(options)));

    /// <summary>Sends the package from the requested offset, or only its hash if the device has it.</summary>
    /// <exception cref="RpcException">There is no package for this model.</exception>
    public async Task SendAsync(PackageRequest request, IServerStreamWriter<PackagePart> parts, CancellationToken cancellationToken)
    {
        (byte[] content, string hash, string? refusal) = await package.Value.WaitAsync(cancellationToken).ConfigureAwait(false);
        if (refusal is not null) throw new RpcException(new Status(StatusCode.FailedPrecondition, refusal));
        await parts.WriteAsync(new PackagePart { Hash = hash, Bytes = content.Length }, cancellationToken).ConfigureAwait(false);
        for (long start = request.Hash == hash ? Math.Max(0, request.Offset) : 0; start < content.Length; start += RoundDeadline.PartBytes)
        {
            ReadOnlyMemory<byte> part = content.AsMemory((int)start, (int)Math.Min(RoundDeadline.PartBytes, content.Length - start));
            await parts.WriteAsync(new PackagePart { Content = UnsafeByteOperations.UnsafeWrap(part) }, cancellationToken)
                .ConfigureAwait(false);
        }
    }

    private static Package Create(FederatedServerOptions options)
    {
        if (options.CreateTrainingPackage is not { } create)
        {
            return new([], "", $"it serves only LibTorch clients: set {nameof(options.CreateTrainingPackage)} in its options");
        }

        try
        {
            byte[] content = create();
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
