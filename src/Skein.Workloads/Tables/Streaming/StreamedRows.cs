using System.Buffers;
using System.Runtime.InteropServices;
using Microsoft.Win32.SafeHandles;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>
/// One split of a <see cref="RowFile"/>. Rows are read through the operating system's page cache, which the ranks of a host share and which
/// yields to memory limits; this class keeps none. Thread-safe.
/// </summary>
internal sealed class StreamedRows(FileStream file, long offset, int count, RowFormat format)
    : Dataset<(Tensor Features, Tensor Labels)>
{
    private const int RunBytes = 256 << 10, GapBytes = 2048;

    private readonly SafeFileHandle handle = file.SafeFileHandle;
    private readonly int rowBytes = format.Bytes;

    public override int Count => count;

    /// <inheritdoc cref="InMemoryDataset.Order"/>
    public Func<long, int, EpochOrder?>? Order { get; set; }

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = format.Allocate(samples.Length);
        Span<float> values = MemoryMarshal.Cast<byte, float>(features.bytes);
        Span<byte> labelBytes = labels.bytes;
        int longest = Math.Max(1, RunBytes / rowBytes);
        byte[] buffer = ArrayPool<byte>.Shared.Rent(longest * rowBytes);
        for (int done = 0; done < samples.Length;)
        {
            // Evaluation and trees ask for ascending rows with short gaps or none, which take one read.
            (long first, int end) = (samples[done], done + 1);
            while (end < samples.Length && samples[end] - first < longest && IsNear(samples[end - 1], samples[end])) end++;
            Read(first, buffer.AsSpan(0, (int)(samples[end - 1] - first + 1) * rowBytes));
            for (; done < end; done++)
            {
                int start = (int)(samples[done] - first) * rowBytes;
                format.Unpack(MemoryMarshal.Cast<byte, float>(buffer.AsSpan(start, rowBytes)), done, values, labelBytes);
            }
        }

        ArrayPool<byte>.Shared.Return(buffer);
        return scope.MoveToOuter(PinnedMemory.Upload(features, device), PinnedMemory.Upload(labels, device));

        bool IsNear(long row, long next) => next > row && (next - row - 1) * rowBytes <= GapBytes;
    }

    /// <summary>Passes every row to <paramref name="sink"/>, in order.</summary>
    public void CopyTo(RowSink sink, int split, CancellationToken cancellationToken)
    {
        int longest = Math.Max(1, 4 * RunBytes / rowBytes);
        var buffer = new float[longest * format.Stride];
        for (long first = 0; first < count; first += longest)
        {
            cancellationToken.ThrowIfCancellationRequested();
            Span<float> rows = buffer.AsSpan(0, (int)Math.Min(longest, count - first) * format.Stride);
            Read(first, MemoryMarshal.AsBytes(rows));
            sink(split, (int)first, rows);
        }
    }

    /// <summary>Brings blocks into the page cache in the background. A failure is reported when their rows are gathered.</summary>
    /// <param name="blocks">Ranges of the rows of all ranks.</param>
    /// <param name="firstRow">The index among those of this object's first row.</param>
    public void Prefetch((int First, int Count)[] blocks, int firstRow) => Task.Factory.StartNew(
        () =>
        {
            var buffer = new byte[blocks.Max(static block => block.Count) * rowBytes];
            foreach ((int start, int end) in blocks.Select(block => RowPlacement.Overlap(firstRow, count, block)))
            {
                Read(start, buffer.AsSpan(0, (end - start) * rowBytes));
            }
        },
        CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);

    internal override EpochOrder? Shuffle(long seed, int epoch) => Order?.Invoke(seed, epoch);

    private void Read(long row, Span<byte> bytes)
    {
        for (long position = offset + (row * rowBytes); !bytes.IsEmpty;)
        {
            int read = RandomAccess.Read(handle, bytes, position);
            if (read == 0) throw new IOException($"the cached rows in {file.Name} were truncated during training: rerun with --resume");
            bytes = bytes[read..];
            position += read;
        }
    }
}
