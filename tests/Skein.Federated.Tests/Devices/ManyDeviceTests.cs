using System.Net;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Google.Protobuf;
using Grpc.Core;
using Grpc.Net.Client;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Server;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>A coordinator that more devices reach at once than it has ever seen.</summary>
public sealed class ManyDeviceTests
{
    [Fact]
    public async Task A_thousand_devices_that_connect_at_once_all_take_part()
    {
        const int Devices = 1000, Length = 4;
        string folder = Directory.CreateTempSubdirectory("skein-many-").FullName;
        await using (FederatedServer server = await FederatedServer.StartAsync(
            nn.Linear(Length, 1, hasBias: false), static (output, labels) => nn.functional.mse_loss(output, labels),
            new FederatedServerOptions
            {
                Rounds = 1,
                MinimumClients = Devices,
                State = "memory:",
                Folder = folder,
                Listen = new IPEndPoint(IPAddress.Loopback, 0),
            }))
        {
            string token = File.ReadAllText(Path.Combine(folder, "enrolment.token")).Trim();
            using GrpcChannel channel = GrpcChannel.ForAddress($"https://{server.Endpoint}", new GrpcChannelOptions
            {
                HttpHandler = new SocketsHttpHandler
                {
                    EnableMultipleHttp2Connections = true,
                    SslOptions =
                    {
                        RemoteCertificateValidationCallback = (_, presented, _, _) =>
                            presented?.GetCertHashString(HashAlgorithmName.SHA256) == server.Fingerprint,
                    },
                },
                DisposeHttpClient = true,
            });
            var calls = new Federation.FederationClient(channel);
            UpdateReply[] replies = await Task.WhenAll(Enumerable.Range(0, Devices).Select(TakePartAsync));
            Assert.All(replies, static reply => Assert.Equal(UpdateReply.Types.Outcome.Accepted, reply.Outcome));
            await using IAsyncEnumerator<RoundRecord> rounds = server.RoundsAsync().GetAsyncEnumerator();
            Assert.True(await rounds.MoveNextAsync());
            Assert.Equal((Devices, Devices, 0), (rounds.Current.Round.Selected, rounds.Current.Round.Arrived, rounds.Current.Round.Late));
            Assert.Equal((7, 10.0), rounds.Current.Round.LargestUpdate);

            async Task<UpdateReply> TakePartAsync(int device)
            {
                var secret = new string('a', 64);
                int client = (await calls.EnrolAsync(new EnrolRequest { EnrolmentToken = token, Secret = secret, Name = "test" })).Client;
                float[] change = client == 7 ? [0, 0, 30, 40] : [3, 4, 0, 0];
                var headers = new Metadata { { "authorization", $"Bearer {client}.{secret}" } };
                TaskReply task;
                do task = await calls.NextTaskAsync(new NextTaskRequest(), headers);
                while (task.Training is null);
                using AsyncClientStreamingCall<UploadPart, UpdateReply> upload = calls.Upload(headers);
                await upload.RequestStream.WriteAsync(new UploadPart
                {
                    Update = new Update
                    {
                        Round = task.Training.Round,
                        Model = task.Training.Model,
                        Hash = CoordinatorConnection.HashOf(MemoryMarshal.AsBytes(change.AsSpan())),
                        Bytes = sizeof(float) * Length,
                        Samples = 1 + device,
                        Steps = 1,
                        LearningRate = 0.1,
                    },
                    Content = ByteString.CopyFrom(MemoryMarshal.AsBytes(change.AsSpan())),
                });
                await upload.RequestStream.CompleteAsync();
                return await upload.ResponseAsync;
            }
        }

        Directory.Delete(folder, recursive: true);
    }
}
