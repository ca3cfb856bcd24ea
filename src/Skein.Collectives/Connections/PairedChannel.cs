using System.Collections.Concurrent;

namespace Skein.Collectives.Connections;

/// <summary>
/// Stands between a connection and its owner, who gets one end of a pair of local sockets and uses it as it would use the connection. What
/// happens to the bytes between the other end and the network is a derived class's own.
/// </summary>
internal abstract class PairedChannel : IDisposable
{
    private const int StackBytes = 256 * 1024;

    // A connection that its owner here has closed may stay half open this long on the other side.
    private static readonly TimeSpan HalfOpenLimit = TimeSpan.FromSeconds(30);
    private static readonly TimeSpan ExitLimit = TimeSpan.FromSeconds(1);
    private static readonly ConcurrentDictionary<PairedChannel, bool> Open = new();

    private int ended;

    // What was written just before a process ends, such as its goodbye, would else be lost in between.
    static PairedChannel() => AppDomain.CurrentDomain.ProcessExit += static (_, _) =>
    {
        long start = Stopwatch.GetTimestamp();
        while (Stopwatch.GetElapsedTime(start) < ExitLimit && Open.Keys.Any(static channel => !channel.IsIdle)) Thread.Sleep(1);
    };

    /// <param name="network">The connection, owned from now on.</param>
    protected PairedChannel(Socket network)
    {
        Network = network;
        (Inner, Outer) = SystemSockets.Current.CreatePair();
        network.Blocking = true;
    }

    protected Socket Network { get; }

    protected Socket Inner { get; }

    /// <summary>True if there is more to send than what is still in <see cref="Inner"/>.</summary>
    protected volatile bool IsSending;

    private Socket Outer { get; }

    // In this order: what is no longer in the socket is marked before it is taken out.
    private bool IsIdle
    {
        get
        {
            try
            {
                return Inner.Available == 0 && !IsSending;
            }
            catch (Exception error) when (error is SocketException or ObjectDisposedException)
            {
                return true;
            }
        }
    }

    /// <summary>Ends the connection at both ends.</summary>
    public void Dispose()
    {
        Inner.Dispose();
        Network.Dispose();
        Open.TryRemove(this, out _);
    }

    /// <returns>What to use in the connection's place; disposing it closes the connection.</returns>
    protected Socket Start(string sending, string receiving)
    {
        Open[this] = true;

        // Threads of their own: an owner that blocks threads of the pool waits for these.
        new Thread(() => Run(SendToEnd), StackBytes) { IsBackground = true, Name = sending }.Start();
        new Thread(() => Run(ReceiveToEnd), StackBytes) { IsBackground = true, Name = receiving }.Start();
        return Outer;
    }

    /// <summary>Carries what the owner writes to the network, until the owner has closed.</summary>
    protected abstract void Send();

    /// <summary>Carries what comes from the network to the owner, until the other side has closed.</summary>
    protected abstract void Receive();

    protected static void SendAll(Socket socket, ReadOnlySpan<byte> bytes)
    {
        while (!bytes.IsEmpty) bytes = bytes[socket.Send(bytes)..];
    }

    private void SendToEnd()
    {
        Send();
        Network.Shutdown(SocketShutdown.Send);
        IsSending = false;
        _ = Task.Delay(HalfOpenLimit).ContinueWith(_ => Dispose(), TaskScheduler.Default);
    }

    private void ReceiveToEnd()
    {
        Receive();
        Inner.Shutdown(SocketShutdown.Send);
    }

    private void Run(Action direction)
    {
        bool broken = true;
        try
        {
            direction();
            broken = false;
        }
        catch (Exception error) when (error is SocketException or ObjectDisposedException or IOException)
        {
            // The owner sees the end of the connection, as it would see that of the connection itself.
        }

        // One direction may end well before the other; when one breaks, both do.
        bool isLast = Interlocked.Increment(ref ended) == 2;
        if (broken || isLast) Dispose();
    }
}
