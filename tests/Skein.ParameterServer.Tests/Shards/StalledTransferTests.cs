using System.Net;
using System.Runtime.InteropServices;
using Skein.Collectives.Connections;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.ParameterServers;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Wire;
using Skein.TestKit;

namespace Skein.ParameterServer.Tests.Shards;

/// <summary>A shard that stops in the middle of a payload, by a server that is a test's own.</summary>
[Trait("Tier", "Full")]
public sealed class StalledTransferTests
{
    // More than the kernel's buffers take.
    private const int Length = 8 << 20;

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_worker_waits_no_longer_than_the_limit_and_names_the_shard(bool pulling)
    {
        var secret = JobSecret.Generate();
        await using var coordinator = await CoordinatorHost.StartAsync(new CoordinatorOptions
        {
            Servers = 1,
            Workers = 1,
            Settings = new JobSettings { Servers = 1, Workers = 1 }.ToJson(),
            Timeout = ServerJob.Limit,
        }, secret);
        await using var listener = AuthenticatedListener.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        listener.Serve(ConnectionPurpose.Data, (connection, _) => Task.Run(() => Serve(connection, pulling)));
        await using CoordinatorClient server = await JoinAsync(new ServerRegistration("127.0.0.1", listener.Endpoint.Port, 1));
        await using CoordinatorClient worker = await JoinAsync(new WorkerRegistration(0));
        // The worker gives it ten seconds more than that.
        var error = await Assert.ThrowsAsync<ParameterServerException>(
            () => Task.Run(() => Transfer(worker)).WaitAsync(3 * ServerJob.Limit));
        MessageAssert.Names("worker 0 waited 1 s…server shard 0", error.Message);
        Assert.Equal(error.Message, await coordinator.Finished.WaitAsync(ServerJob.Limit));

        Task<CoordinatorClient> JoinAsync(Registration registration) =>
            CoordinatorClient.JoinAsync("127.0.0.1", coordinator.Endpoint.Port, secret, registration, ServerJob.Limit);

        void Transfer(CoordinatorClient of)
        {
            var memory = GCHandle.Alloc(new float[Length], GCHandleType.Pinned);
            try
            {
                using var client = ParameterServerClient.Open(of, secret, [new ParameterSpec("w", Length)], [], 1, TimeSpan.FromSeconds(1));
                ParameterMemory[] values = [new(memory.AddrOfPinnedObject(), Length)];
                if (pulling) client.Pull(0, values);
                else client.Push(new StepPush { Clock = 0, LearningRate = 1, Gradients = values });
            }
            finally
            {
                memory.Free();
            }
        }
    }

    private static void Serve(PeerStream connection, bool pulling)
    {
        var stream = new DataConnection(connection);
        MessageHeader open = stream.ReadHeader();
        stream.Read(new byte[open.PayloadBytes]);
        Answer(new MessageHeader { Kind = MessageKind.Opened, Flags = MessageFlags.Initialized }, 0);
        stream.ReadHeader();
        if (pulling) Answer(new MessageHeader { Kind = MessageKind.Parameters, PayloadBytes = Length * sizeof(float) }, Length);

        void Answer(MessageHeader header, int payload)
        {
            stream.Write(header);
            stream.Write(new byte[payload]);
            stream.Flush();
        }
    }
}
