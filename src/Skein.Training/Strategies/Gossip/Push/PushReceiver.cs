using System.Diagnostics;
using System.Runtime.InteropServices;
using Skein.Collectives.Connections;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// Receives the messages that peers push in stochastic gradient push, and adds them to this rank's <see cref="PushSum"/> as they arrive.
/// Thread-safe.
/// </summary>
internal sealed class PushReceiver(PushNetwork network, PushSum sum, PushSender sender) : IDisposable
{
    private readonly Lock gate = new();
    private readonly PeerStream?[] links = new PeerStream?[network.WorldSize];
    private readonly int[] receivedCounts = new int[network.WorldSize];
    private readonly bool[] hasEnded = new bool[network.WorldSize];
    private readonly SemaphoreSlim changed = new(0);
    private bool disposed;

    /// <summary>Receives from a peer's connection, which replaces that peer's previous one, until it ends or the peer restarts.</summary>
    public async Task ServeAsync(int peer, long incarnation, PeerStream stream)
    {
        using PeerStream owned = stream;
        lock (gate)
        {
            if (disposed || !network.MarkAlive(peer, incarnation)) return;
            links[peer]?.Dispose();
            links[peer] = stream;
            receivedCounts[peer] = 0;
            hasEnded[peer] = false;
        }

        var message = new byte[PushSender.MessageLength(sum.Length)];
        try
        {
            do await stream.ReadExactlyAsync(message).ConfigureAwait(false);
            while (TryAccumulate(peer, incarnation, stream, message));
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            // The connection has ended. If a message was cut off, its sender adds that message back to its own sum.
        }
        finally
        {
            lock (gate) hasEnded[peer] |= links[peer] == stream;
            changed.Release();
        }
    }

    /// <summary>Waits until a peer's messages over its latest connection have arrived, or that connection has ended.</summary>
    /// <param name="peer">The sender.</param>
    /// <param name="count">The number of messages that the peer has sent.</param>
    /// <exception cref="CollectiveTimeoutException">The messages did not arrive in time.</exception>
    public void WaitFor(int peer, long count)
    {
        for (long start = Stopwatch.GetTimestamp(); ;)
        {
            lock (gate)
            {
                if (receivedCounts[peer] >= count || hasEnded[peer]) return;
            }

            network.WaitBriefly(changed);
            if (Stopwatch.GetElapsedTime(start) < network.Options.Timeout) continue;
            // Without rank 0 the job is over, so this rank must save it.
            if (peer == 0) network.Abandon("the messages of rank 0 have stopped arriving");
            throw new CollectiveTimeoutException(
                $"rank {network.Rank} waited {network.Options.Timeout.TotalSeconds:0.###} s for the last of {count} messages of rank " +
                $"{peer}, before averaging the models");
        }
    }

    public void Dispose()
    {
        lock (gate)
        {
            disposed = true;
            foreach (PeerStream? link in links) link?.Dispose();
        }
    }

    /// <summary>Reads the push-sum weight at the start of a message, whose length the model fixes.</summary>
    /// <exception cref="InvalidDataException">The weight is not a positive finite number.</exception>
    internal static double ReadWeight(int peer, ReadOnlySpan<byte> message)
    {
        double weight = MemoryMarshal.Read<double>(message);
        if (weight > 0 && double.IsFinite(weight)) return weight;
        throw new InvalidDataException($"rank {peer} sent the invalid push-sum weight {weight}; it must be greater than 0");
    }

    /// <summary>Adds a message to the sum. Returns false instead if a newer connection or process has replaced its sender.</summary>
    private bool TryAccumulate(int peer, long incarnation, PeerStream stream, byte[] message)
    {
        double weight = ReadWeight(peer, message);
        lock (gate)
        {
            if (links[peer] != stream || network.IncarnationOf(peer) != incarnation) return false;
            sum.Receive(MemoryMarshal.Cast<byte, float>(message.AsSpan(PushSender.HeaderLength)), weight);
            receivedCounts[peer]++;
        }

        if (changed.CurrentCount == 0) changed.Release();
        if (!PushSender.IsRelayed(message)) sender.Relay();
        return true;
    }
}
