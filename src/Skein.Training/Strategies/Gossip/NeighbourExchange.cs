using System.Runtime.InteropServices;
using Skein.Collectives;

namespace Skein.Training;

/// <summary>
/// One message to and from each neighbour: a payload, and when training is to stop. A wish to stop spreads from neighbour
/// to neighbour, and names a step so far ahead that everyone has heard of it by then. Not thread-safe.
/// </summary>
/// <param name="group">All peers.</param>
/// <param name="neighbours">This rank's, in a graph that is symmetric.</param>
/// <param name="capacity">The most bytes of a payload.</param>
internal sealed class NeighbourExchange(ProcessGroup group, IReadOnlyList<int> neighbours, int capacity)
{
    private const int Tag = 0x6055;
    private const int HeaderLength = 2 * sizeof(int);

    private readonly byte[] outgoing = NewMessage(capacity);
    private readonly byte[][] incoming = [.. neighbours.Select(_ => NewMessage(capacity))];
    private readonly List<CollectiveHandle> transfers = [];
    private long stopAfterStep = long.MaxValue;

    /// <summary>All messages' bytes so far.</summary>
    public long BytesSent { get; private set; }

    /// <summary>The memory into which the payload to be sent is written before <see cref="Start"/>.</summary>
    public Span<byte> Payload => outgoing.AsSpan(HeaderLength);

    /// <summary>This rank wants to stop: all end after the same step, at most as many steps from now as there are ranks.</summary>
    public void RequestStop(long step) => stopAfterStep = Math.Min(stopAfterStep, step + group.WorldSize);

    /// <summary>After the last step of a fit, when no message is on its way: a wish to stop is not for the next fit.</summary>
    public void ClearStopRequest() => stopAfterStep = long.MaxValue;

    /// <summary>Tells whether training ends after <paramref name="step"/>; the same on every rank.</summary>
    public bool StopsAfter(long step) => step >= stopAfterStep;

    /// <summary>Starts to send and receive; <see cref="Payload"/> is left alone until <see cref="Finish"/>.</summary>
    /// <param name="length">The bytes of the payload.</param>
    /// <param name="step">The number of this step, the same on every rank.</param>
    public void Start(int length, long step)
    {
        // How far ahead, so that it fits; 0 is never.
        int stepsUntilStop = stopAfterStep == long.MaxValue ? 0 : (int)(stopAfterStep - step) + 1;
        MemoryMarshal.Write(outgoing, length);
        MemoryMarshal.Write(outgoing.AsSpan(sizeof(int)), stepsUntilStop);
        for (int i = 0; i < neighbours.Count; i++) transfers.Add(group.RecvAsync<byte>(incoming[i], neighbours[i], Tag));
        foreach (int neighbour in neighbours) transfers.Add(group.SendAsync<byte>(outgoing.AsMemory(0, HeaderLength + length), neighbour, Tag));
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

    /// <summary>Returns what came from neighbour number <paramref name="index"/>.</summary>
    /// <exception cref="InvalidDataException">It announced more than it may send.</exception>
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
