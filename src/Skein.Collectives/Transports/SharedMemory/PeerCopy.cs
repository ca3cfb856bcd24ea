using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;

namespace Skein.Collectives.Transports.SharedMemory;

/// <summary>
/// Copies into memory that another core reads next, in whichever of two ways is faster at the time. The bytes are the same. One instance
/// serves one thread at a time.
/// </summary>
/// <remarks>
/// An ordinary store to a line that a peer has read takes the line out of the peer's cache first, which costs ten times the copy between
/// cores that share no cache. Streaming stores do without, but then the peer reads from memory, which costs twice the copy between cores
/// that do share one. Some C libraries avoid the first cost for some processors, lengths and alignments. Virtual machines move between
/// cores while they run. So the clock decides, again and again.
/// </remarks>
internal sealed unsafe class PeerCopy
{
    /// <summary>The bytes from which the way matters, and the clock sees it.</summary>
    private const int Measurable = 16 * 1024;

    /// <summary>One copy in so many goes the other way, to see whether that has become faster.</summary>
    private const int Trials = 256;

    /// <summary>Streaming has to be so many times as fast, since the peer pays for it.</summary>
    private const double Advantage = 2;

    private const int Line = 64;

    // Ticks for each byte, lately.
    private double ordinary;
    private double streaming;
    private int copies;

    /// <summary>True while long copies go past the caches.</summary>
    public bool Streams => streaming * Advantage < ordinary;

    public void Run(byte* destination, byte* source, nint bytes)
    {
        if (bytes < Measurable || !Avx.IsSupported)
        {
            Buffer.MemoryCopy(source, destination, bytes, bytes);
            return;
        }

        bool streams = Streams ^ (++copies % Trials == 0);
        long start = Stopwatch.GetTimestamp();
        if (streams) Stream(destination, source, bytes);
        else Buffer.MemoryCopy(source, destination, bytes, bytes);
        double cost = (double)(Stopwatch.GetTimestamp() - start) / bytes;
        ref double seen = ref streams ? ref streaming : ref ordinary;
        // A copy during which the thread lost its core says little.
        seen = seen == 0 ? cost : Math.Min(cost, 2 * seen);
    }

    // Compiled for good at once: else its first calls would lose the comparison.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void Stream(byte* destination, byte* source, nint bytes)
    {
        nint head = -(nint)destination & (Line - 1);
        nint end = head + ((bytes - head) / Line * Line);
        Buffer.MemoryCopy(source, destination, head, head);
        for (nint i = head; i < end; i += Line)
        {
            Vector256<byte> first = Vector256.Load(source + i), second = Vector256.Load(source + i + (Line / 2));
            first.StoreAlignedNonTemporal(destination + i);
            second.StoreAlignedNonTemporal(destination + i + (Line / 2));
        }

        Buffer.MemoryCopy(source + end, destination + end, bytes - end, bytes - end);
        // Such stores are ordered with no others.
        Sse.StoreFence();
    }
}
