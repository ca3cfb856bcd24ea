using System.Buffers;
using System.Buffers.Binary;
using System.Text.Json;
using TorchSharp;

namespace Skein.Training.Checkpointing;

/// <summary>Reads of a checkpoint's files the blocks that are asked for, and verifies them. Thread-safe.</summary>
/// <param name="storage">Where the checkpoint is.</param>
/// <param name="index">Its index.</param>
/// <param name="folder">Its folder; null for the usual name.</param>
internal sealed unsafe class CheckpointReader(CheckpointStorage storage, CheckpointIndex index, string? folder = null)
{
    // A bucket is asked again for all of a request that fails.
    private const long MaxRequestBytes = 16 << 20;
    private const int MaxPieceBytes = 512 << 10;

    private readonly string folder = folder ?? CheckpointFolder.NameOf(index.Step);
    private readonly Dictionary<string, Dictionary<string, (long Begin, long Bytes)>> headers = [];

    /// <summary>Returns what was saved, whose values are read when a rank takes its part of them.</summary>
    public TrainingState OpenState() => new(index.Tensors.ToDictionary(static tensor => tensor.Name, ListParts), storage.ReadsAtOnce);

    /// <summary>Compares the values of a slice with its checksum.</summary>
    /// <exception cref="InvalidDataException">They are not what was written; names the file and the tensor.</exception>
    public void Verify(SavedTensor tensor, SavedSlice slice)
    {
        long bytes = SafeTensorsHeader.Bytes(slice.Shape, tensor.Type)!.Value;
        if (bytes > 0 && ReadRange(slice.File, FindOffset(tensor, slice), (0, bytes), [], null, 0) != slice.Crc32c) throw CreateMismatchError(tensor, slice);
    }

    /// <summary>Compares the header of a file with what was written.</summary>
    /// <exception cref="InvalidDataException">It is another; names the file.</exception>
    public void VerifyHeader(string file)
    {
        (byte[] header, IReadOnlyList<SafeTensor> tensors) = ReadHeader(file);
        if (!SafeTensorsHeader.Write(tensors).AsSpan().SequenceEqual(header))
        {
            throw new InvalidDataException($"{storage.Name}/{folder}/{file} is damaged: its header has changed");
        }
    }

    private IEnumerable<SavedPart> ListParts(SavedTensor tensor)
    {
        torch.ScalarType type = tensor.Type;
        StateRule rule = tensor.StateRule;
        SavedSlice? previous = null;
        TensorSlice? box = null;
        foreach (SavedSlice slice in tensor.Slices)
        {
            if (box is null || !slice.SharesBoxWith(previous)) box = TensorSlice.OfBox(tensor.Shape, slice.Offset, slice.Shape);
            previous = slice;
            yield return new PartInFile(this, tensor, slice, new(box, rule, slice.Copy, tensor.Copies), type);
        }
    }

    private string NameOf(SavedTensor tensor, SavedSlice slice) => $"{storage.Name}/{folder}/{slice.File}: {tensor.Name}";

    private InvalidDataException CreateMismatchError(SavedTensor tensor, SavedSlice slice) =>
        new($"{NameOf(tensor, slice)} is damaged: its checksum does not match");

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

    /// <summary>Reads a stretch of a slice, and puts where it belongs what is wanted of it.</summary>
    /// <param name="file">The slice's.</param>
    /// <param name="begin">Where the slice begins in it.</param>
    /// <param name="range">In bytes from there.</param>
    /// <param name="runs">What is wanted, in bytes and in rising order.</param>
    /// <param name="destination">The memory that they go to.</param>
    /// <param name="checksum">The checksum of what is before the stretch.</param>
    /// <returns>The checksum up to its end: taken while a piece is in the processor's cache.</returns>
    private uint ReadRange(string file, long begin, (long Start, long End) range, ReadOnlySpan<CommonRun> runs, byte* destination, uint checksum)
    {
        using IMemoryOwner<byte> scratch = MemoryPool<byte>.Shared.Rent(MaxPieceBytes);
        for (long position = range.Start, end; position < range.End; position = end)
        {
            end = Math.Min(position + MaxRequestBytes, range.End);
            using Stream part = storage.OpenRead(folder, file, begin + position, end - position);
            for (; position < end; position += MaxPieceBytes)
            {
                int length = (int)Math.Min(MaxPieceBytes, end - position);
                while (runs is [var done, ..] && done.From + done.Count <= position) runs = runs[1..];
                bool isWanted = runs is [var next, ..] && next.From <= position && position + length <= next.From + next.Count;
                Span<byte> piece = isWanted ? new Span<byte>(destination + runs[0].To + position - runs[0].From, length) : scratch.Memory.Span[..length];
                storage.Fill(piece, part, folder, file);
                checksum = Crc32C.Of(piece, checksum);
                if (!isWanted) CopyRuns(piece, position, runs, destination);
            }
        }

        return checksum;
    }

    private static void CopyRuns(ReadOnlySpan<byte> piece, long position, ReadOnlySpan<CommonRun> runs, byte* destination)
    {
        foreach (CommonRun run in runs)
        {
            long first = Math.Max(position, run.From), count = Math.Min(position + piece.Length, run.From + run.Count) - first;
            if (count <= 0) return;
            piece.Slice((int)(first - position), (int)count).CopyTo(new Span<byte>(destination + run.To + first - run.From, (int)count));
        }
    }

    /// <summary>A part that is read when it is needed.</summary>
    private sealed class PartInFile(CheckpointReader reader, SavedTensor tensor, SavedSlice slice, Placement place, torch.ScalarType type)
        : SavedPart(place, type)
    {
        public override void Copy(IReadOnlyList<CommonRun> runs, byte* destination)
        {
            long size = Type.ElementSize(), begin = reader.FindOffset(tensor, slice), bytes = Placement.Slice.Count * size;
            IReadOnlyList<uint> checksums = slice.Crc32cOfBlocks ?? [slice.Crc32c];
            long block = checksums.Count > 1 ? BlockChecksums.BlockBytes(bytes) : bytes;
            ReadOnlySpan<CommonRun> rest = runs.Where(static run => run.Count > 0)
                .Select(run => new CommonRun(run.To * size, run.From * size, run.Count * size)).ToArray();
            while (!rest.IsEmpty)
            {
                // Blocks that follow one another are asked for at once.
                int first = (int)(rest[0].From / block), last = first, count = 0;
                for (; count < rest.Length && rest[count].From / block <= last + 1; count++)
                {
                    last = (int)((rest[count].From + rest[count].Count - 1) / block);
                }

                (long, long) range = (first * block, Math.Min(bytes, (last + 1) * block));
                if (reader.ReadRange(slice.File, begin, range, rest[..count], destination, first == 0 ? 0 : checksums[first - 1]) != checksums[last])
                {
                    throw reader.CreateMismatchError(tensor, slice);
                }

                rest = rest[count..];
            }
        }
    }
}
