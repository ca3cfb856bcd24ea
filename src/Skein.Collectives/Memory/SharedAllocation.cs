using Skein.Collectives.Membership;
using Skein.Collectives.Transports.SharedMemory;
using Skein.Core.Memory;

namespace Skein.Collectives.Memory;

/// <summary>Makes the memory of <see cref="SharedBuffer{T}"/>: mapped by all ranks where they share memory, else this rank's own.</summary>
internal static unsafe class SharedAllocation
{
    private const int LocationBytes = 256;

    public static SharedBuffer<T> Make<T>(ProcessGroup group, SharedRegions? regions, Communicator communicator, long bytes, int length)
        where T : unmanaged
    {
        if (regions is null)
        {
            byte* own = NativePages.Allocate((nint)bytes);
            return new SharedBuffer<T>((nint)own, length, address => NativeMemory.AlignedFree((void*)address));
        }

        // Whole huge pages, so that the kernel can use them; the tail costs nothing until touched.
        long rounded = (Math.Max(bytes, 1) + (2 << 20) - 1) / (2 << 20) * (2 << 20);
        var segments = new SharedSegment[group.WorldSize];
        SharedSegment mine = segments[group.Rank] = SystemMemory.Current.Create($"skein-{communicator.Options.JobId}-buffer", rounded);
        NativeMemory.Clear(mine.Address, (nuint)bytes);
        byte[] locations = new byte[LocationBytes * group.WorldSize];
        byte[] location = new byte[LocationBytes];
        Encoding.UTF8.GetBytes(mine.Location, location);
        group.AllGather<byte>(location, locations);
        for (int rank = 0; rank < segments.Length; rank++)
        {
            if (rank == group.Rank) continue;
            string where = Encoding.UTF8.GetString(locations, rank * LocationBytes, LocationBytes).TrimEnd('\0');
            try
            {
                segments[rank] = SystemMemory.Current.Open(where, rounded);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException)
            {
                // All ranks are on one host, so that only the end of a process takes its memory away.
                throw communicator.Fail(communicator.Unreachable(group.Members[rank], error.Message, "allocating a shared buffer"));
            }
        }

        group.Barrier();
        foreach (SharedSegment segment in segments) segment.Seal();
        nint start = regions.Add(segments, group.Rank);
        return new SharedBuffer<T>(start, length, regions.Remove);
    }
}
