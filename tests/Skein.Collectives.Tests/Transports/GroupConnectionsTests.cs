using System.Net;
using System.Net.Sockets;
using Skein.Collectives.Connections;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Collectives.Transports;
using Skein.Collectives.Transports.Tcp;
using Skein.Core.Platform;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Transports;

[Collection(nameof(RunsAlone))]
public sealed class GroupConnectionsTests
{
    [Fact]
    public async Task Memory_that_has_gone_with_its_rank_is_a_loss_and_no_fault_of_the_setup()
    {
        await using var store = new InProcessStore();
        var options = new ProcessGroupOptions { WorldSize = 2, LocalWorldSize = 2, JobId = "job", Secret = JobSecret.Generate() };
        Communicator[] jobs = await Task.WhenAll(
            Enumerable.Range(0, 2)
                .Select(rank => Communicator.JoinAsync(options with { Rank = rank, Store = store }, CancellationToken.None)));
        await store.SetAsync($"{jobs[0].Name}/world/segment/0", "/proc/0/fd/0"u8.ToArray());
        jobs[1].Fail(new PeerLostException("rank 0 was lost"));
        await Assert.ThrowsAsync<PeerLostException>(() => GroupConnections.ConnectAsync(jobs[1], "world", [0, 1]));
        await Task.WhenAll(jobs.Select(static job => job.DisposeAsync().AsTask()));
    }

    [Fact]
    public async Task Connections_open_together_and_a_peer_is_accepted_meanwhile()
    {
        using var begun = new CountdownEvent(3);
        var answer = new TaskCompletionSource();
        using var transport = new TcpTransport(0, new bool[4], async (_, _) =>
        {
            begun.Signal();
            await answer.Task.WaitAsync(Ranks.Limit);
            (Socket local, Socket remote) = SystemSockets.Current.CreatePair();
            remote.Dispose();
            return new PeerStream(local);
        });
        using var links = new Links(transport, null!, [0, 1, 2, 3], Ranks.JobTimeout);
        Task preparing = Task.Run(() => links.Prepare([1, -1, 0, 2, 3, 1]));
        Assert.True(begun.Wait(Ranks.JobTimeout));

        (Socket sender, Socket receiver) = SystemSockets.Current.CreatePair();
        using (sender) transport.Adopt(1, new PeerStream(receiver));
        Assert.False(preparing.IsCompleted);
        answer.SetResult();
        await preparing.WaitAsync(Ranks.JobTimeout);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task The_runtime_stops_watching_a_socket_that_a_transport_has_taken()
    {
        using var listener = new TcpListener(IPAddress.Loopback, 0);
        listener.Start();
        using var sender = new Socket(SocketType.Stream, ProtocolType.Tcp);
        await sender.ConnectAsync(listener.LocalEndpoint);
        using Socket receiver = await listener.AcceptSocketAsync();
        Task<int> greeting = receiver.ReceiveAsync(new byte[1]);
        sender.Send([1]);
        await greeting;
        Assert.True(IsWatched());
        using var transport = new TcpTransport(0, [true, true], (_, _) => Task.FromResult(new PeerStream(sender)));
        transport.Adopt(1, new PeerStream(receiver));
        Assert.False(IsWatched());

        bool IsWatched() => new DirectoryInfo("/proc/self/fd").EnumerateFiles()
            .Where(static file => file.LinkTarget == "anon_inode:[eventpoll]")
            .Any(set => File.ReadAllText($"/proc/self/fdinfo/{set.Name}").Contains($"tfd: {receiver.Handle,8} "));
    }
}
