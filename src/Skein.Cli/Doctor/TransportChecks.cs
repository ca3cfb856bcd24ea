using System.Net;
using System.Net.Sockets;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Collectives.Stores;
using Skein.Core.Platform;

namespace Skein.Cli.Doctor;

/// <summary>Tries everything that carries bytes between ranks.</summary>
internal static class TransportChecks
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(2);

    public static Finding Tcp() => Exercise(
        "tcp", TransportKind.Tcp, () => "two ranks exchanged data over loopback", "bring the loopback interface up, or check the firewall");

    public static Finding SharedMemory() => Exercise(
        "shm", TransportKind.SharedMemory, static () => $"two ranks exchanged data{FreeSharedMemory()}", "train with --transport tcp");

    private static string FreeSharedMemory() => SystemCounters.Current.SharedMemoryFolder is { } folder
        ? $"; {folder} has {SystemFiles.Current.FreeBytes(folder) >> 20:N0} MiB free"
        : "";

    public static Finding Ports()
    {
        const string Name = "ports";
        var range = SystemCounters.Current.EphemeralPorts;
        try
        {
            BindFreePort().Dispose();
            return Finding.Ok(Name, $"ephemeral range {range}; multi-node jobs need it open between the nodes");
        }
        catch (SocketException error)
        {
            return Finding.Failed(Name, $"cannot listen on any port in {range}: {error.Message}", "free some ports (ss -ltn lists them)");
        }
    }

    /// <summary>Takes a port on all interfaces. It does not listen, which would make Windows or macOS ask about its firewall.</summary>
    public static Socket BindFreePort()
    {
        var socket = new Socket(AddressFamily.InterNetwork, SocketType.Stream, ProtocolType.Tcp);
        try
        {
            socket.Bind(new IPEndPoint(IPAddress.Any, 0));
            return socket;
        }
        catch
        {
            socket.Dispose();
            throw;
        }
    }

    public static Finding Redis()
    {
        const string Name = "redis";
        if (Environment.GetEnvironmentVariable("SKEIN_REDIS_STORE") is not { Length: > 0 } configuration)
        {
            return Finding.Absent(
                Name, "SKEIN_REDIS_STORE is not set",
                "for a rendezvous store that survives rank 0: install Redis (Debian: redis-server), and set SKEIN_REDIS_STORE=HOST:PORT");
        }

        try
        {
            // As a job would, so that TLS and the credentials are checked too.
            RedisStore.ConnectAsync(configuration, "doctor", Patience).Block().DisposeAsync().AsTask().Block();
            return Finding.Ok(Name, "the server in SKEIN_REDIS_STORE accepts connections");
        }
        catch (RendezvousException error)
        {
            return Finding.Absent(Name, error.Message, "start the server, or correct or unset SKEIN_REDIS_STORE");
        }
    }

    private static Finding Exercise(string name, TransportKind transport, Func<string> detail, string remedy)
    {
        try
        {
            return Task.Run(() => AddUpAsync(transport)).Block()
                ? Finding.Ok(name, detail())
                : Finding.Failed(name, "an all-reduce between two ranks gave the wrong sum", remedy);
        }
        catch (Exception error) when (error is SkeinException or IOException or SocketException)
        {
            return Finding.Failed(name, $"two ranks could not exchange data: {error.Message}", remedy);
        }
    }

    private static async Task<bool> AddUpAsync(TransportKind transport)
    {
        var options = new ProcessGroupOptions { Transport = transport, Timeout = TimeSpan.FromSeconds(10) };
        var groups = await ProcessGroup.CreateInProcessAsync(2, options);
        var correct = await Task.WhenAll(groups.Select(group => Task.Run(async () =>
        {
            await using (group)
            {
                var numbers = Enumerable.Repeat(group.Rank + 1f, 10_000).ToArray();
                group.AllReduce<float>(numbers);
                return numbers.All(number => number == 3f);
            }
        })));
        return correct.All(each => each);
    }
}
