using System.Runtime.InteropServices;
using System.Security.Cryptography.X509Certificates;
using Google.Protobuf;
using Grpc.Core;
using Grpc.Net.Client;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;

namespace Skein.Benchmarks.Federated;

/// <summary>Many devices in one process, which train nothing: all have the same update.</summary>
internal sealed class DeviceCrowd : IDisposable
{
    private const int PartBytes = 64 << 10;

    private readonly GrpcChannel[] channels;
    private readonly int parallel;
    private readonly string folder;
    private Metadata[] devices = [];
    private Update update = new();
    private byte[] change = [];

    public DeviceCrowd(IReadOnlyList<CoordinatorProcess> servers, int parallel)
    {
        (this.parallel, folder) = (parallel, servers[0].Folder);
        using var certificate = X509Certificate2.CreateFromPem(File.ReadAllText(Path.Combine(folder, "server.crt")));
        byte[] expected = certificate.RawData;
        channels = [.. servers.Select(server => GrpcChannel.ForAddress(server.Address, new GrpcChannelOptions
        {
            HttpHandler = new SocketsHttpHandler
            {
                EnableMultipleHttp2Connections = true,
                SslOptions = { RemoteCertificateValidationCallback = (_, shown, _, _) => shown!.GetRawCertData().SequenceEqual(expected) },
            },
            DisposeHttpClient = true,
        }))];
    }

    public async Task EnrolAsync(int count)
    {
        devices = new Metadata[count];
        string token = (await File.ReadAllTextAsync(Path.Combine(folder, "enrolment.token"))).Trim();
        await ForEachAsync(count, parallel * 4, async device =>
        {
            string secret = device.ToString("D64", System.Globalization.CultureInfo.InvariantCulture);
            devices[device] =
                [new("authorization", $"Bearer {device}.{secret}"), new(ProtocolRevision.Header, $"{ProtocolRevision.Current}")];
            var request = new EnrolRequest { EnrolmentToken = token, Client = device, Secret = secret, Name = "device" };
            await Of(device).EnrolAsync(request, devices[device]);
        });
    }

    /// <summary>Waits until the round begins, with all of them.</summary>
    public async Task JoinAsync(int length)
    {
        TrainingTask? task = null;
        await ForEachAsync(devices.Length, devices.Length, async device =>
        {
            TaskReply reply;
            do reply = await Of(device).NextTaskAsync(new NextTaskRequest(), devices[device]);
            while (reply.ContentCase == TaskReply.ContentOneofCase.Nothing);
            task = reply.Training;
        });
        float[] values = [.. Enumerable.Range(0, length).Select(static i => i / 1e6f)];
        change = MemoryMarshal.AsBytes(values.AsSpan()).ToArray();
        update = new Update
        {
            Round = task!.Round,
            Model = task.Model,
            Hash = CoordinatorConnection.HashOf(change),
            Bytes = change.Length,
            Samples = 10,
            Steps = 1,
            LearningRate = 0.1,
        };
    }

    /// <summary>Makes this crowd send what another one does.</summary>
    public void Imitate(DeviceCrowd other) => (devices, update, change) = (other.devices, other.update, other.change);

    /// <summary>Sends an update for each.</summary>
    public Task SendAsync() => ForEachAsync(devices.Length, parallel, async device =>
    {
        using AsyncClientStreamingCall<UploadPart, UpdateReply> call = Of(device).Upload(devices[device]);
        for (int start = 0; start < change.Length; start += PartBytes)
        {
            ReadOnlyMemory<byte> content = change.AsMemory(start, Math.Min(PartBytes, change.Length - start));
            await call.RequestStream.WriteAsync(
                new UploadPart { Update = start == 0 ? update : null, Content = UnsafeByteOperations.UnsafeWrap(content) });
        }

        await call.RequestStream.CompleteAsync();
        UpdateReply reply = await call.ResponseAsync;
        if (reply.Outcome != UpdateReply.Types.Outcome.Accepted) throw new InvalidOperationException($"an update was {reply.Outcome}");
    });

    public void Dispose()
    {
        foreach (GrpcChannel channel in channels) channel.Dispose();
    }

    private Federation.FederationClient Of(int device) => new(channels[device % channels.Length]);

    private static Task ForEachAsync(int count, int atOnce, Func<int, Task> body) => Parallel.ForEachAsync(
        Enumerable.Range(0, count), new ParallelOptions { MaxDegreeOfParallelism = atOnce }, async (device, _) => await body(device));
}
