using System.Runtime.InteropServices;

namespace Skein.Training.Strategies.Gossip;

/// <summary>
/// One step's communication in gossip training: it sends one message to each neighbour, and receives one from each. Not thread-safe.
/// </summary>
/// <remarks>
/// A message has two int32 values, the payload's length and the steps until training stops, and then the payload. A stop request thus
/// spreads from neighbour to neighbour. It names a step far enough ahead that it reaches all ranks in time.
/// </remarks>
/// <param name="group">All ranks.</param>
/// <param name="neighbours">This rank's neighbours in an undirected graph.</param>
/// <param name="capacity">The maximum length of a payload, in bytes.</param>
internal sealed class NeighbourExchange(ProcessGroup group, IReadOnlyList<int> neighbours, int capacity)
{
    private const int Tag = 0x6055;
    private const int HeaderLength = 2 * sizeof(int);

    private readonly byte[] outgoing = NewMessage(capacity);
    private readonly byte[][] incoming = [.. neighbours.Select(_ => NewMessage(capacity))];
    private readonly List<CollectiveHandle> transfers = [];
    private long stopAfterStep = long.MaxValue;

    /// <summary>The total bytes sent so far.</summary>
    public long BytesSent { get; private set; }

    /// <summary>The memory into which the payload to be sent is written before <see cref="Start"/>.</summary>
    public Span<byte> Payload => outgoing.AsSpan(HeaderLength);

    /// <summary>Requests that all ranks stop after the same step, at most world-size steps from now.</summary>
    public void RequestStop(long step) => stopAfterStep = Math.Min(stopAfterStep, step + group.WorldSize);

    /// <summary>Clears the stop request, so that it does not affect the next training run. No message may be in flight.</summary>
    public void ClearStopRequest() => stopAfterStep = long.MaxValue;

    /// <summary>Returns whether training ends after <paramref name="step"/>. The answer is the same on every rank.</summary>
    public bool StopsAfter(long step) => step >= stopAfterStep;

    /// <summary>Starts to send and receive. <see cref="Payload"/> must not change until <see cref="Finish"/>.</summary>
    /// <param name="length">The payload's length in bytes.</param>
    /// <param name="step">The number of this step, the same on every rank.</param>
    public void Start(int length, long step)
    {
        // The stop is relative to this step, so that it fits into an int32. 0 means that none is requested.
        int stepsUntilStop = stopAfterStep == long.MaxValue ? 0 : (int)(stopAfterStep - step) + 1;
        MemoryMarshal.Write(outgoing, length);
        MemoryMarshal.Write(outgoing.AsSpan(sizeof(int)), stepsUntilStop);
        for (int i = 0; i < neighbours.Count; i++) transfers.Add(group.RecvAsync<byte>(incoming[i], neighbours[i], Tag));
        ReadOnlyMemory<byte> message = outgoing.AsMemory(0, HeaderLength + length);
        foreach (int neighbour in neighbours) transfers.Add(group.SendAsync(message, neighbour, Tag));
        BytesSent += (long)neighbours.Count * (HeaderLength + length);
    }

    /// <summary>Waits for all messages that <see cref="Start"/> began.</summary>
    public void Finish(long step)
    {
        foreach (CollectiveHandle transfer in transfers) transfer.Wait();
        transfers.Clear();
        foreach (byte[] message in incoming)
        {
            int stepsUntilStop = MemoryMarshal.Read<int>(message.AsSpan(sizeof(int)));
            if (stepsUntilStop > 0) stopAfterStep = Math.Min(stopAfterStep, step + stepsUntilStop - 1);
        }
    }

    /// <summary>Returns the payload from the neighbour at <paramref name="index"/> in the list of neighbours.</summary>
    /// <exception cref="InvalidDataException">The neighbour has announced a payload that exceeds the capacity.</exception>
    public ReadOnlySpan<byte> Received(int index) => PayloadOf(neighbours[index], incoming[index]);

    /// <summary>Returns the payload in a receive buffer, which holds at least a header.</summary>
    internal static ReadOnlySpan<byte> PayloadOf(int sender, ReadOnlySpan<byte> message)
    {
        int length = MemoryMarshal.Read<int>(message), capacity = message.Length - HeaderLength;
        return length >= 0 && length <= capacity
            ? message.Slice(HeaderLength, length)
            : throw new InvalidDataException(
                $"rank {sender} announced a gossip message of {length} bytes, which exceeds the maximum of {capacity}");
    }

    private static byte[] NewMessage(int capacity) => GC.AllocateArray<byte>(checked(HeaderLength + capacity), pinned: true);
}
