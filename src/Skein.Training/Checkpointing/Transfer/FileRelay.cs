using System.Runtime.InteropServices;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>Sends the ranks' checkpoint files to the first rank, for hosts that share no storage. Collective.</summary>
/// <param name="groups">The process groups of the ranks that train together.</param>
internal sealed class FileRelay(ProcessGroup[] groups)
{
    private const int PieceBytes = 8 << 20;

    /// <summary>Passes every other rank's file to the first rank, one at a time, so that it never holds more than one.</summary>
    /// <param name="stagedFile">This rank's file.</param>
    /// <param name="write">Called on the first rank with each other rank and its file.</param>
    public void GatherFiles(StagedFile stagedFile, Action<int, Stream> write)
    {
        (int rank, IReadOnlyList<long> lengths) = ValueCollectives.AllGather(groups, stagedFile.Length);
        var routes = new RankRoutes(groups);
        var barrier = new PeriodicBarrier(groups);
        // Tiny files, such as a random generator's state, travel through intermediate ranks, because they are not worth a connection from
        // every rank to the first. Other files go directly.
        bool areSmall = lengths.Skip(1).Sum() <= lengths[0];
        var buffer = new byte[Math.Min(lengths.Skip(1).Max(), PieceBytes)];
        for (int sender = 1; sender < lengths.Count; sender++)
        {
            // An empty message tells the sender to start. Otherwise the first rank would have to buffer files that arrive early.
            if (!areSmall) routes.Relay([], 0, sender, isDirect: true);
            // Every rank runs the loop below: the sender reads, the first rank writes, and the ranks between them forward.
            using Stream? source = rank == sender ? stagedFile.Open() : null;
            using FileMemory? received = rank == 0 ? new(lengths[sender]) : null;
            using Stream? target = received?.Open();
            for (long remaining = lengths[sender]; remaining > 0; remaining -= buffer.Length)
            {
                Span<byte> piece = buffer.AsSpan(0, (int)Math.Min(remaining, buffer.Length));
                source?.ReadExactly(piece);
                routes.Relay(piece, sender, 0, isDirect: !areSmall);
                target?.Write(piece);
                barrier.Add(piece.Length);
            }

            if (received is null) continue;
            // DurableFile would ask a memory stream for its pointer, which a safe buffer does not give.
            using var content = new BufferedStream(received.Open());
            write(sender, content);
        }
    }

    /// <summary>The content of a file, which may exceed the 2 GiB of an array. It is freed when it is disposed or collected.</summary>
    private sealed class FileMemory : SafeBuffer
    {
        public FileMemory(long length)
            : base(ownsHandle: true)
        {
            SetHandle(Marshal.AllocHGlobal((nint)length));
            Initialize((ulong)length);
        }

        public UnmanagedMemoryStream Open() => new(this, 0, (long)ByteLength, FileAccess.ReadWrite);

        protected override bool ReleaseHandle()
        {
            Marshal.FreeHGlobal(handle);
            return true;
        }
    }
}
