using System.Numerics;

namespace Skein.Collectives.Transports.SharedMemory;

/// <summary>
/// The places of things in a group's shared segment: one control block per rank, then its calls with what is short enough to go with
/// them, then the staging areas, then a ring for each ordered pair of ranks, twice.
/// </summary>
/// <remarks>The segment is one anonymous memory file per group and host.</remarks>
internal sealed unsafe class SharedLayout
{
    /// <summary>Staging areas in flight per rank: one being filled, one being reduced, one being read.</summary>
    public const int StagingSlots = 3;

    /// <summary>Two sets of rings: for collectives, and for messages between two ranks.</summary>
    public const int Channels = 2;

    private const int ControlBytes = 4096;
    private const int LineBytes = 64;
    private const int LargestPayloads = 512 * 1024;
    private const long LargestRings = 64L << 20;
    private readonly int ranks;
    private readonly long calls;
    private readonly long staging;
    private readonly long rings;

    public SharedLayout(int ranks, int stagingBytes)
    {
        this.ranks = ranks;
        StagingBytes = stagingBytes;
        // Rings grow with the square of the ranks, so that many ranks get small ones.
        long share = LargestRings / ((long)ranks * ranks);
        RingBytes = (int)BitOperations.RoundUpToPowerOf2((uint)Math.Clamp(share, 32 << 10, 512 << 10));
        PayloadBytes = Math.Max(LargestPayloads / (ranks * ranks) / LineBytes, 1) * LineBytes;
        calls = (long)ranks * ControlBytes;
        staging = RoundUp(calls + ((long)ranks * 2 * (LineBytes + PayloadBytes)), ControlBytes);
        rings = staging + ((long)ranks * StagingSlots * stagingBytes);
        Length = rings + ((long)Channels * ranks * ranks * (RingBytes + ByteRing.HeaderBytes));
    }

    public int StagingBytes { get; }

    /// <summary>The bytes up to which a call's contribution lies with the call: less for each of more ranks, since all read all.</summary>
    public int PayloadBytes { get; }

    public int RingBytes { get; }

    public long Length { get; }

    /// <summary>Counts the chunks that a rank has made readable for its peers.</summary>
    public static EventCount* Copied(byte* segment, int rank) => Count(segment, rank, 0);

    /// <summary>Counts the slices that a rank has reduced.</summary>
    public static EventCount* Reduced(byte* segment, int rank) => Count(segment, rank, 1);

    /// <summary>Moves when one of the rank's rings got bytes or room.</summary>
    public static EventCount* Doorbell(byte* segment, int channel, int rank) => Count(segment, rank, 2 + channel);

    /// <summary>The core that a rank was on when it last made a call.</summary>
    public static int* Core(byte* segment, int rank) => &Count(segment, rank, 2 + Channels)->Value;

    /// <summary>The call that a rank is in; two in turn, so that a fast rank never overwrites what a slow one reads.</summary>
    public DirectCall* Call(byte* segment, int rank, long turn) =>
        (DirectCall*)(segment + calls + (((rank * 2L) + (turn & 1)) * (LineBytes + PayloadBytes)));

    /// <summary>
    /// The memory for the contribution of up to <see cref="PayloadBytes"/> to a call: the shortest lie on the call's own cache line.
    /// </summary>
    public static byte* Payload(DirectCall* call, int bytes) => bytes <= DirectCall.InlineBytes ? &call->Inline : (byte*)(call + 1);

    public byte* Staging(byte* segment, int rank, long slot) =>
        segment + staging + (((long)rank * StagingSlots) + (slot % StagingSlots)) * StagingBytes;

    public ByteRing* Ring(byte* segment, int channel, int from, int to) =>
        (ByteRing*)(segment + rings + ((((((long)channel * ranks) + from) * ranks) + to) * (RingBytes + ByteRing.HeaderBytes)));

    private static EventCount* Count(byte* segment, int rank, int number) =>
        (EventCount*)(segment + ((long)rank * ControlBytes) + (number * LineBytes));

    private static long RoundUp(long value, long unit) => (value + unit - 1) / unit * unit;
}

/// <summary>
/// A call as the peers see it in shared memory, on one cache line: its signature, and where its buffer lies if that is shared too, or
/// a few bytes of payload.
/// </summary>
[StructLayout(LayoutKind.Explicit, Size = 64)]
internal struct DirectCall
{
    public const int InlineBytes = 16;

    /// <summary>Is at the call's number, in its rank's order, once all else is written.</summary>
    [FieldOffset(0)]
    public EventCount Arrived;

    [FieldOffset(8)]
    public CallSignature Signature;

    [FieldOffset(48)]
    public long Offset;

    [FieldOffset(56)]
    public int Region;

    /// <summary>The first byte of a payload in the place of the buffer's.</summary>
    [FieldOffset(48)]
    public byte Inline;
}
