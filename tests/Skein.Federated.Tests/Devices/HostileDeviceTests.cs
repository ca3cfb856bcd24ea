using System.Net;
using System.Net.Security;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using Google.Protobuf;
using Grpc.Core;
using Grpc.Net.Client;
using Skein.Collectives.Tests.Rendezvous;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Server;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>A coordinator, and devices that say whatever they like to it.</summary>
public sealed class HostileDeviceTests : IAsyncLifetime
{
    private const int Length = 30_000;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-hostile-").FullName;
    private readonly RecordingLogger errors = new();
    private FederatedServer server = null!;
    private GrpcChannel channel = null!;
    private Federation.FederationClient calls = null!;

    public async ValueTask InitializeAsync()
    {
        server = await FederatedServer.StartAsync(nn.Linear(Length, 1, hasBias: false), Loss, new FederatedServerOptions
        {
            Rounds = 2,
            MinimumClients = 2,
            State = folder,
            Logger = errors,
            Listen = new IPEndPoint(IPAddress.Loopback, 0),
        });
        var handler = new SocketsHttpHandler { SslOptions = { RemoteCertificateValidationCallback = IsTheServers } };
        channel = GrpcChannel.ForAddress(
            $"https://{server.Endpoint}", new GrpcChannelOptions { HttpHandler = handler, DisposeHttpClient = true });
        calls = new Federation.FederationClient(channel);
    }

    public async ValueTask DisposeAsync()
    {
        channel.Dispose();
        await server.DisposeAsync();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task Nothing_false_gets_in_and_nothing_counts_twice()
    {
        string token = (await File.ReadAllTextAsync(Path.Combine(folder, "enrolment.token"))).Trim();
        await AssertRefusedAsync(StatusCode.Unauthenticated, "enrolment token", () => EnrolAsync("guessed", 0));
        Metadata honest = await EnrolAsync(token, 0), hostile = await EnrolAsync(token, 1);
        // Somebody else wants to be client 0.
        await AssertRefusedAsync(StatusCode.Unauthenticated, "is another device", () => EnrolAsync(token, 0, 'x'));
        await AssertRefusedAsync(
            StatusCode.Unauthenticated, "not known here", () => calls.NextTaskAsync(new NextTaskRequest(), Bearer(1, 'y')).ResponseAsync);

        Task<TaskReply> asking = calls.NextTaskAsync(new NextTaskRequest(), honest).ResponseAsync;
        TrainingTask task = (await calls.NextTaskAsync(new NextTaskRequest(), hostile)).Training;
        Assert.Equal((1, Length), (task.Round, task.Length));
        await asking;

        float[] change = [.. Enumerable.Range(0, Length).Select(static i => i / 1e6f)];
        Update update = Of(task, change);
        // 100 GB, and a model of another shape.
        await AssertRefusedAsync(StatusCode.InvalidArgument, $"has {4 * Length}", () => AnnounceAsync(hostile, 100_000_000_000));
        await AssertRefusedAsync(StatusCode.InvalidArgument, $"has {4 * Length}", () => AnnounceAsync(hostile, 4));
        await AssertRefusedAsync(StatusCode.InvalidArgument, "was announced", () => SendAsync(hostile, update, [.. change.Reverse()]));
        await AssertRefusedAsync(StatusCode.InvalidArgument, "more has come", () => SendAsync(hostile, update, [.. change, 1]));

        // Nobody has arrived by saying that it has an update of another model, member or not.
        Update foreign = update.Clone();
        foreign.Model = update.Hash;
        foreach (Metadata device in (Metadata[])[hostile, await EnrolAsync(token, 2)])
        {
            Assert.Equal(UpdateReply.Types.Outcome.Late, (await calls.AnnounceAsync(foreign, device)).Outcome);
        }

        // A line that breaks after a part, and goes on there; then everything again.
        UpdateReply part = await SendAsync(honest, update, change[..10_000]);
        Assert.Equal((UpdateReply.Types.Outcome.Incomplete, 40_000), (part.Outcome, part.Offset));
        Assert.Equal(40_000, (await calls.AnnounceAsync(update, honest)).Offset);
        Assert.Equal(UpdateReply.Types.Outcome.Accepted, (await SendAsync(honest, update, change[10_000..], 40_000)).Outcome);
        Assert.Equal(UpdateReply.Types.Outcome.Accepted, (await SendAsync(honest, update, change)).Outcome);
        Assert.Equal(UpdateReply.Types.Outcome.Accepted, (await calls.AnnounceAsync(update, honest)).Outcome);

        // Refused for good, so that the round ends without it: one update is too few, and the model stays.
        float[] noNumber = [.. change[1..], float.NaN];
        await AssertRefusedAsync(StatusCode.InvalidArgument, "by NaN", () => SendAsync(hostile, Of(task, noNumber), noNumber));
        await using IAsyncEnumerator<RoundRecord> rounds = server.RoundsAsync().GetAsyncEnumerator();
        Assert.True(await rounds.MoveNextAsync());
        RoundRecord record = rounds.Current;
        Assert.Equal(
            (2, 2, 1, 1, 2), (record.Round.Minimum, record.Round.Selected, record.Round.Arrived, record.Dropped, record.Round.Late));
        Assert.False(record.Round.IsApplied);

        // Late is late, and does no harm.
        Update late = Of(task, noNumber);
        late.Round = 7;
        Assert.Equal(UpdateReply.Types.Outcome.Late, (await calls.AnnounceAsync(late, hostile)).Outcome);

        Task<UpdateReply> AnnounceAsync(Metadata device, long bytes)
        {
            Update announced = update.Clone();
            announced.Bytes = bytes;
            return calls.AnnounceAsync(announced, device).ResponseAsync;
        }
    }

    [Fact]
    public async Task Nobody_hears_of_a_round_that_could_not_be_written_down()
    {
        string token = (await File.ReadAllTextAsync(Path.Combine(folder, "enrolment.token"))).Trim();
        Metadata[] devices = [await EnrolAsync(token, 0), await EnrolAsync(token, 1)];
        using var coordinator = new FederatedOperator(folder);
        await coordinator.ReadStatusAsync();
        string obstacle = Path.Combine(folder, "training", "0.json");
        File.Delete(obstacle);
        Directory.CreateDirectory(obstacle);
        Task<TaskReply[]> asking = Task.WhenAll(devices.Select(device => calls.NextTaskAsync(new NextTaskRequest(), device).ResponseAsync));
        Task failed = errors.WarningsAsync(1);
        while (!failed.IsCompleted) Assert.Null((await coordinator.ReadStatusAsync()).Open);
        Directory.Delete(obstacle);
        Assert.All(await asking, static reply => Assert.Equal(1, reply.Training.Round));
    }

    private bool IsTheServers(object sender, X509Certificate? presented, X509Chain? chain, SslPolicyErrors errors) =>
        presented?.GetCertHashString(HashAlgorithmName.SHA256) == server.Fingerprint;

    private static Tensor Loss(Tensor output, Tensor labels) => nn.functional.mse_loss(output, labels);

    private static Metadata Bearer(int client, char secret) =>
        new() { { "authorization", $"Bearer {client}.{new string(secret, 64)}" } };

    private static Update Of(TrainingTask task, float[] change) => new()
    {
        Round = task.Round,
        Model = task.Model,
        Hash = CoordinatorConnection.HashOf(MemoryMarshal.AsBytes(change.AsSpan())),
        Bytes = sizeof(float) * Length,
        Samples = 10,
        Steps = 1,
        LearningRate = 0.1,
        Loss = 1,
    };

    private static async Task AssertRefusedAsync<T>(StatusCode code, string reason, Func<Task<T>> ask)
    {
        RpcException error = await Assert.ThrowsAsync<RpcException>(ask);
        Assert.Equal(code, error.StatusCode);
        Assert.Contains(reason, error.Status.Detail, StringComparison.Ordinal);
    }

    private async Task<Metadata> EnrolAsync(string token, int client, char secret = 'a')
    {
        var request = new EnrolRequest { EnrolmentToken = token, Secret = new string(secret, 64), Client = client, Name = "test" };
        return Bearer((await calls.EnrolAsync(request)).Client, secret);
    }

    private async Task<UpdateReply> SendAsync(Metadata device, Update update, float[] change, long offset = 0)
    {
        using AsyncClientStreamingCall<UploadPart, UpdateReply> call = calls.Upload(device);
        var content = ByteString.CopyFrom(MemoryMarshal.AsBytes(change.AsSpan()));
        await call.RequestStream.WriteAsync(new UploadPart { Update = update, Offset = offset, Content = content });
        await call.RequestStream.CompleteAsync();
        return await call.ResponseAsync;
    }
}
