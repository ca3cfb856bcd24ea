using System.Diagnostics;
using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;

namespace Skein.Training;

/// <summary>Takes in what other peers push, whenever it comes. Thread-safe.</summary>
internal sealed class PushReceiver(PushNetwork network, PushSum sum, PushSender sender) : IDisposable
{
    private readonly Lock gate = new();
    private readonly PeerStream?[] links = new PeerStream?[network.WorldSize];
    private readonly int[] receivedCounts = new int[network.WorldSize];
    private readonly bool[] hasEnded = new bool[network.WorldSize];
    private readonly SemaphoreSlim changed = new(0);
    private bool disposed;

    /// <summary>Serves a connection, which replaces an earlier one of that peer, until a later process of that rank is there.</summary>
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
            // The connection has ended. The sender takes back the mass of a message that it could not send in full.
        }
        finally
        {
            lock (gate) hasEnded[peer] |= links[peer] == stream;
            changed.Release();
        }
    }

    /// <summary>Waits until what a peer delivered over its latest connection is here, or the connection has ended.</summary>
    /// <param name="peer">The sender.</param>
    /// <param name="count">The messages that it delivered.</param>
    /// <exception cref="CollectiveTimeoutException">They did not come.</exception>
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
    internal static double ReadWeight(int peer, ReadOnlySpan<byte> message) =>
        MemoryMarshal.Read<double>(message) is var weight && weight > 0 && double.IsFinite(weight)
            ? weight
            : throw new InvalidDataException($"rank {peer} sent the invalid push-sum weight {weight}; it must be greater than 0");

    /// <returns>Whether more is wanted of this connection.</returns>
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
