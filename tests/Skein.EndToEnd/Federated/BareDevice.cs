using System.Runtime.InteropServices;
using System.Security.Cryptography.X509Certificates;
using Google.Protobuf;
using Grpc.Core;
using Grpc.Net.Client;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;

namespace Skein.EndToEnd;

/// <summary>A device that trains nothing, and says to its coordinator whatever a test likes, over a connection of its own.</summary>
internal sealed class BareDevice : IDisposable
{
    private readonly GrpcChannel channel;
    private readonly Federation.FederationClient calls;
    private readonly string secret = Guid.NewGuid().ToString("N");
    private readonly int client;

    public BareDevice(string address, X509Certificate2 certificate, int client)
    {
        var handler = new SocketsHttpHandler
        {
            SslOptions = { RemoteCertificateValidationCallback = (_, presented, _, _) => certificate.Equals(presented) },
        };
        var options = new GrpcChannelOptions { HttpHandler = new ProtocolRevision.Handler(handler), DisposeHttpClient = true };
        channel = GrpcChannel.ForAddress($"https://{address}", options);
        calls = new Federation.FederationClient(channel);
        this.client = client;
    }

    private CallOptions Options =>
        new(new Metadata { { "authorization", $"Bearer {client}.{secret}" } }, deadline: DateTime.UtcNow.AddMinutes(2));

    /// <summary>Returns the truth about a change.</summary>
    public static Update Describe(TrainingTask task, float[] change) => new()
    {
        Round = task.Round,
        Model = task.Model,
        Hash = CoordinatorConnection.HashOf(MemoryMarshal.AsBytes(change.AsSpan())),
        Bytes = sizeof(float) * change.Length,
        Samples = 10,
        Steps = 1,
        LearningRate = 0.1,
        Loss = 1,
    };

    public async Task<BareDevice> EnrolAsync(string token)
    {
        await calls.EnrolAsync(new EnrolRequest { EnrolmentToken = token, Secret = secret, Client = client, Name = "test" }, Options);
        return this;
    }

    public async Task<TrainingTask> NextTaskAsync()
    {
        TaskReply reply;
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(2));
        do reply = await calls.NextTaskAsync(new NextTaskRequest(), Options.WithCancellationToken(limit.Token));
        while (reply.Nothing is not null);
        return reply.Training;
    }

    public async Task<float[]> ModelOfAsync(TrainingTask task)
    {
        using AsyncServerStreamingCall<Part> call = calls.Download(new DownloadRequest { Hash = task.Model }, Options);
        byte[] bytes = await call.ResponseStream.ReadAllAsync().SelectMany(static part => part.Content).ToArrayAsync();
        return MemoryMarshal.Cast<byte, float>(bytes).ToArray();
    }

    public Task<UpdateReply> AnnounceAsync(Update update) => calls.AnnounceAsync(update, Options).ResponseAsync;

    public async Task<UpdateReply> SendAsync(Update update, float[] change, long offset = 0)
    {
        using AsyncClientStreamingCall<UploadPart, UpdateReply> call = calls.Upload(Options);
        var content = ByteString.CopyFrom(MemoryMarshal.AsBytes(change.AsSpan()));
        await call.RequestStream.WriteAsync(new UploadPart { Update = update, Offset = offset, Content = content });
        await call.RequestStream.CompleteAsync();
        return await call.ResponseAsync;
    }

    public void Dispose() => channel.Dispose();
}
