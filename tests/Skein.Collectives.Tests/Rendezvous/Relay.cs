using System.Net;
using System.Net.Sockets;

namespace Skein.Collectives.Tests.Rendezvous;

/// <summary>A loopback proxy for one connection, which records both directions and can alter what the client sends.</summary>
internal sealed class Relay : IAsyncDisposable
{
    private readonly TcpListener listener = new(IPAddress.Loopback, 0);
    private readonly MemoryStream fromClient = new();
    private readonly MemoryStream fromListener = new();
    private readonly CancellationTokenSource stopping = new();
    private readonly Task running;
    private volatile Func<byte[], byte[]>? tamper;

    public Relay(int target)
    {
        listener.Start();
        running = Task.Run(() => RunAsync(target));
    }

    public int Port => ((IPEndPoint)listener.LocalEndpoint).Port;

    public byte[] FromClient => Copy(fromClient);

    public byte[] FromListener => Copy(fromListener);

    /// <summary>Alters the client's bytes from now on.</summary>
    public void Tamper(Func<byte[], byte[]> change) => tamper = change;

    public async ValueTask DisposeAsync()
    {
        await stopping.CancelAsync();
        await running;
        listener.Dispose();
        stopping.Dispose();
    }

    private static byte[] Copy(MemoryStream seen)
    {
        lock (seen) return seen.ToArray();
    }

    // Both connections stay open until the relay is disposed, so that only the receiver of altered bytes can report them.
    private async Task RunAsync(int target)
    {
        using TcpClient left = await listener.AcceptTcpClientAsync(stopping.Token);
        using var right = new TcpClient();
        left.NoDelay = right.NoDelay = true;
        await right.ConnectAsync(IPAddress.Loopback, target);
        (NetworkStream client, NetworkStream server) = (left.GetStream(), right.GetStream());
        await Task.WhenAll(CarryAsync(client, server, fromClient), CarryAsync(server, client, fromListener));
    }

    private async Task CarryAsync(NetworkStream from, NetworkStream to, MemoryStream seen)
    {
        var buffer = new byte[1 << 16];
        try
        {
            while (await from.ReadAsync(buffer, stopping.Token) is > 0 and var count)
            {
                byte[] bytes = buffer[..count];
                lock (seen) seen.Write(bytes);
                await to.WriteAsync(seen == fromClient && tamper is { } change ? change(bytes) : bytes, stopping.Token);
            }
        }
        catch (Exception error) when (error is IOException or OperationCanceledException)
        {
            // One side has closed, or the test is over.
        }
    }
}
