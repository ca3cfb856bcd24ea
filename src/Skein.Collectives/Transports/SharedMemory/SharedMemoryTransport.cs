namespace Skein.Collectives.Transports.SharedMemory;

/// <summary>Streams through rings in memory that all ranks of a host have mapped.</summary>
/// <remarks>Waiting ranks sleep on their doorbell, which a peer rings when it has written to a ring or made room in one.</remarks>
/// <param name="rank">This process's rank in the group.</param>
/// <param name="slots">For each rank of the group its place in the segment, or -1 on another host.</param>
/// <param name="segment">The mapped segment; it outlives the transport.</param>
/// <param name="layout">What lies where.</param>
/// <param name="channel">Which of the segment's sets of rings.</param>
/// <param name="name">The name to show.</param>
internal sealed unsafe class SharedMemoryTransport(
    int rank, int[] slots, SharedSegment segment, SharedLayout layout, int channel, string name) : Transport(rank, slots.Length)
{
    private readonly int slot = slots[rank];
    private int seen;
    private int shown;

    public override string Name { get; } = name;

    public override int PieceBytes => layout.RingBytes / 2;

    public byte* Base => segment.Address;

    public override void ShowCore()
    {
        int core = SystemMemory.Current.CurrentCore;
        if (core == shown) return;
        shown = core;
        Volatile.Write(ref *SharedLayout.Core(Base, slot), core);
    }

    public override bool HasThisCore(int peer) =>
        SystemMemory.Current.CurrentCore is > 0 and var core && Volatile.Read(ref *SharedLayout.Core(Base, slots[peer])) == core;

    public override int TrySend(int peer, ReadOnlySpan<byte> header, ReadOnlySpan<byte> payload)
    {
        ByteRing* ring = layout.Ring(Base, channel, slot, slots[peer]);
        int sent = ByteRing.Write(ring, layout.RingBytes, header);
        if (sent == header.Length) sent += ByteRing.Write(ring, layout.RingBytes, payload);
        if (sent > 0) EventCount.Advance(SharedLayout.Doorbell(Base, channel, slots[peer]));
        return sent;
    }

    public override int TryReceive(int peer, Span<byte> header, Span<byte> payload)
    {
        ByteRing* ring = layout.Ring(Base, channel, slots[peer], slot);
        int received = ByteRing.Read(ring, layout.RingBytes, header);
        if (received == header.Length) received += ByteRing.Read(ring, layout.RingBytes, payload);
        if (received > 0) EventCount.Advance(SharedLayout.Doorbell(Base, channel, slots[peer]));
        return received;
    }

    public override void Wait(ReadOnlySpan<int> sendPeers, ReadOnlySpan<int> receivePeers, int milliseconds)
    {
        // Since `seen` was read, the rings have been looked at; a ring after that changes the count, so that none is missed.
        EventCount* doorbell = SharedLayout.Doorbell(Base, channel, slot);
        EventCount.Sleep(doorbell, seen, milliseconds);
        seen = EventCount.Read(doorbell);
    }

    public override void Dispose() { }
}
