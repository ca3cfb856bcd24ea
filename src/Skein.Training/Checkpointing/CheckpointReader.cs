using System.Buffers;
using System.Buffers.Binary;
using System.Text.Json;
using Skein.Core.Numerics;
using TorchSharp;

namespace Skein.Training.Checkpointing;

/// <summary>Reads tensor values from a checkpoint's safetensors files, and verifies their checksums. Thread-safe.</summary>
/// <remarks>
/// A tensor is saved as "slices": rectangular parts, each in one file. After a change of the world size, a rank may need only some
/// contiguous ranges of a slice, called "runs". So that it need not read the rest, a slice is split into "blocks" with cumulative
/// checksums: checksum i covers the slice from its start to the end of block i. To copy some runs, the reader:
/// 1. reads the blocks i to j that contain them, in pieces that fit into the processor's cache;
/// 2. continues checksum i - 1 over each piece, and copies the piece's part of the runs;
/// 3. compares the result with checksum j.
/// </remarks>
/// <param name="storage">The storage that holds the checkpoint.</param>
/// <param name="index">The checkpoint's index.</param>
/// <param name="folder">The checkpoint's folder; null for the usual name.</param>
internal sealed unsafe class CheckpointReader(CheckpointStorage storage, CheckpointIndex index, string? folder = null)
{
    // An object store repeats all of a failed request, so requests are kept short.
    private const long MaxRequestBytes = 16 << 20;
    private const int MaxPieceBytes = 512 << 10;

    private readonly string folder = folder ?? CheckpointFolder.NameOf(index.Step);
    // By file, and then by a slice's key in that file: the slice's byte offset and length.
    private readonly Dictionary<string, Dictionary<string, (long Begin, long Bytes)>> headers = [];

    /// <summary>Returns the saved state. Values are read lazily, when a rank restores its parts.</summary>
    public TrainingState OpenState() => new(index.Tensors.ToDictionary(static tensor => tensor.Name, ListParts), storage.ReadsAtOnce);

    /// <summary>Compares the values of a slice with its checksum.</summary>
    /// <exception cref="InvalidDataException">The values are damaged; the message names the file and the tensor.</exception>
    public void Verify(SavedTensor tensor, SavedSlice slice)
    {
        long bytes = SafeTensorsHeader.Bytes(slice.Shape, tensor.Type)!.Value;
        if (bytes == 0) return;
        uint checksum = ReadRange(slice.File, FindOffset(tensor, slice), (0, bytes), runs: [], destination: null, checksum: 0);
        if (checksum != slice.Crc32c) throw CreateMismatchError(tensor, slice);
    }

    /// <summary>Checks that a file's header still has the exact form in which it was written.</summary>
    /// <exception cref="InvalidDataException">The header has changed; the message names the file.</exception>
    public void VerifyHeader(string file)
    {
        (byte[] header, IReadOnlyList<SafeTensor> tensors) = ReadHeader(file);
        if (!SafeTensorsHeader.Write(tensors).AsSpan().SequenceEqual(header))
        {
            throw new InvalidDataException($"{storage.Name}/{folder}/{file} is damaged: its header has changed");
        }
    }

    /// <summary>Returns one lazily read part for each of a tensor's slices.</summary>
    private IEnumerable<SavedPart> ListParts(SavedTensor tensor)
    {
        torch.ScalarType type = tensor.Type;
        StateRule rule = tensor.StateRule;
        SavedSlice? previous = null;
        TensorSlice? region = null;
        foreach (SavedSlice slice in tensor.Slices)
        {
            // The ranks' copies of a tensor cover the same region, so they share one object.
            if (region is null || !slice.SharesBoxWith(previous)) region = TensorSlice.OfBox(tensor.Shape, slice.Offset, slice.Shape);
            previous = slice;
            yield return new PartInFile(this, tensor, slice, new(region, rule, slice.Copy, tensor.Copies), type);
        }
    }

    private string NameOf(SavedTensor tensor, SavedSlice slice) => $"{storage.Name}/{folder}/{slice.File}: {tensor.Name}";

    private InvalidDataException CreateMismatchError(SavedTensor tensor, SavedSlice slice) =>
        new($"{NameOf(tensor, slice)} is damaged: its checksum does not match");

    /// <summary>Returns the byte offset of a slice's values in its file. Each file's header is read once.</summary>
    private long FindOffset(SavedTensor tensor, SavedSlice slice)
    {
        Dictionary<string, (long Begin, long Bytes)> header;
        lock (headers)
        {
            if (!headers.TryGetValue(slice.File, out header!)) headers.Add(slice.File, header = ReadLocations(slice.File));
        }

        long bytes = SafeTensorsHeader.Bytes(slice.Shape, tensor.Type)!.Value;
        return header.TryGetValue(slice.Key, out (long Begin, long Bytes) place) && place.Bytes == bytes
            ? place.Begin
            : throw new InvalidDataException($"{NameOf(tensor, slice)} is missing or has the wrong size: the checkpoint is damaged");
    }

    private Dictionary<string, (long Begin, long Bytes)> ReadLocations(string file)
    {
        (byte[] header, IReadOnlyList<SafeTensor> tensors) = ReadHeader(file);
        long origin = sizeof(ulong) + header.Length;
        return tensors.ToDictionary(static tensor => tensor.Name, tensor => (origin + tensor.Begin, tensor.End - tensor.Begin));
    }

    private (byte[] Header, IReadOnlyList<SafeTensor> Tensors) ReadHeader(string file)
    {
        try
        {
            long rest = index.Files[file] - sizeof(ulong);
            ulong length = rest < 0 ? 0 : BinaryPrimitives.ReadUInt64LittleEndian(storage.ReadAll(folder, file, sizeof(ulong)));
            byte[] header = SafeTensorsHeader.Allocate(length, rest);
            storage.Read(folder, file, sizeof(ulong), header);
            return (header, SafeTensorsHeader.Read(header, rest - (long)length));
        }
        catch (Exception error) when (error is InvalidDataException or JsonException or InvalidOperationException)
        {
            throw new InvalidDataException($"{storage.Name}/{folder}/{file} is damaged or not a safetensors file: {error.Message}", error);
        }
    }

    /// <summary>Reads a byte range of a slice, copies the requested runs of it, and continues the slice's checksum.</summary>
    /// <param name="file">The slice's file.</param>
    /// <param name="begin">The slice's byte offset in the file.</param>
    /// <param name="range">The bytes to read, relative to the slice.</param>
    /// <param name="runs">The runs to copy, ascending, in bytes. <c>From</c> is in the slice, and <c>To</c> in the destination.</param>
    /// <param name="destination">The memory that the runs are copied to.</param>
    /// <param name="checksum">The checksum of the slice's bytes before the range.</param>
    /// <returns>The checksum up to the range's end, computed while each piece is in the processor's cache.</returns>
    private uint ReadRange(
        string file, long begin, (long Start, long End) range, ReadOnlySpan<CommonRun> runs, byte* destination, uint checksum)
    {
        using IMemoryOwner<byte> scratch = MemoryPool<byte>.Shared.Rent(MaxPieceBytes);
        for (long requestStart = range.Start; requestStart < range.End; requestStart += MaxRequestBytes)
        {
            long end = Math.Min(requestStart + MaxRequestBytes, range.End);
            using Stream part = storage.OpenRead(folder, file, begin + requestStart, end - requestStart);
            for (long position = requestStart; position < end; position += MaxPieceBytes)
            {
                int length = (int)Math.Min(MaxPieceBytes, end - position);
                // Drop the runs that end before this piece.
                while (runs is [var done, ..] && done.From + done.Count <= position) runs = runs[1..];
                // A piece that lies within one run is read straight into the destination.
                bool isInOneRun = runs is [var next, ..] && next.From <= position && position + length <= next.From + next.Count;
                Span<byte> piece = isInOneRun
                    ? new Span<byte>(destination + runs[0].To + position - runs[0].From, length)
                    : scratch.Memory.Span[..length];
                storage.Fill(piece, part, folder, file);
                checksum = Crc32C.Of(piece, checksum);
                if (!isInOneRun) CopyRuns(piece, position, runs, destination);
            }
        }

        return checksum;
    }

    /// <summary>Copies the parts of the runs that lie in a piece, which starts at <paramref name="position"/> in its slice.</summary>
    private static void CopyRuns(ReadOnlySpan<byte> piece, long position, ReadOnlySpan<CommonRun> runs, byte* destination)
    {
        foreach (CommonRun run in runs)
        {
            long first = Math.Max(position, run.From);
            long count = Math.Min(position + piece.Length, run.From + run.Count) - first;
            if (count <= 0) return;
            piece.Slice((int)(first - position), (int)count).CopyTo(new Span<byte>(destination + run.To + first - run.From, (int)count));
        }
    }

    /// <summary>A saved slice whose values stay in the file until a rank copies elements from it.</summary>
    private sealed class PartInFile(CheckpointReader reader, SavedTensor tensor, SavedSlice slice, Placement place, torch.ScalarType type)
        : SavedPart(place, type)
    {
        public override void Copy(IReadOnlyList<CommonRun> runs, byte* destination)
        {
            long size = Type.ElementSize();
            long begin = reader.FindOffset(tensor, slice);
            long bytes = Placement.Slice.Count * size;
            IReadOnlyList<uint> checksums = slice.Crc32cOfBlocks ?? [slice.Crc32c];
            long blockBytes = checksums.Count > 1 ? BlockChecksums.BlockBytes(bytes) : bytes;
            // Convert the runs from elements to bytes.
            ReadOnlySpan<CommonRun> unread = runs.Where(static run => run.Count > 0)
                .Select(run => new CommonRun(run.To * size, run.From * size, run.Count * size)).ToArray();
            while (!unread.IsEmpty)
            {
                // Collect the next runs whose blocks have no gap between them, to read them together.
                int firstBlock = (int)(unread[0].From / blockBytes), lastBlock = firstBlock;
                int runCount = 0;
                for (; runCount < unread.Length && unread[runCount].From / blockBytes <= lastBlock + 1; runCount++)
                {
                    lastBlock = (int)((unread[runCount].From + unread[runCount].Count - 1) / blockBytes);
                }

                (long, long) range = (firstBlock * blockBytes, Math.Min(bytes, (lastBlock + 1) * blockBytes));
                uint checksumBefore = firstBlock == 0 ? 0 : checksums[firstBlock - 1];
                uint checksum = reader.ReadRange(slice.File, begin, range, unread[..runCount], destination, checksumBefore);
                if (checksum != checksums[lastBlock]) throw reader.CreateMismatchError(tensor, slice);
                unread = unread[runCount..];
            }
        }
    }
}
