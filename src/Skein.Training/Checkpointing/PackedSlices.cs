using System.Collections;
using System.Globalization;

namespace Skein.Training.Checkpointing;

/// <summary>
/// The list of a tensor's slices, in the compact binary form that a large checkpoint's <c>index.json</c> uses instead of JSON. A slice
/// (<see cref="SavedSlice"/>) records where one rectangular part of the tensor is stored. Enumerating decodes the slices without caching
/// them, so that a million slices take only a few bytes of memory each. <see cref="Count"/> and the indexer do cache them.
/// </summary>
/// <remarks>
/// The index holds one record for each slice, in Base64, as <c>packed_slices</c>. Numbers are unsigned LEB128, and a checksum has four
/// bytes, little-endian. A full record has these fields:
/// <list type="number">
/// <item>The number of checksums, from 1 to 32.</item>
/// <item>The file's position in the index's <c>files</c>, from 0.</item>
/// <item>A number K for the slice's key in that file, which is the tensor's <c>NAME</c> for 1, and otherwise <c>NAME#K</c>.</item>
/// <item>The number of the copy, for state of which every rank has its own copy.</item>
/// <item>The offset and then the shape, each with one number per dimension.</item>
/// <item>The checksums.</item>
/// </list>
/// Those copies mostly differ only in their file, so they have a short record: 0, followed by one checksum. Its slice is like the previous
/// one, but in the next file and of the next copy.
/// </remarks>
/// <param name="tensor">The tensor with the <see cref="SavedTensor.Packed"/> bytes.</param>
/// <param name="files">The index's files, in order.</param>
internal sealed class PackedSlices(SavedTensor tensor, string[] files) : IReadOnlyList<SavedSlice>
{
    // The first number of a short record.
    private const int NextCopy = 0;

    public int Count => Decoded.Length;

    private SavedSlice[] Decoded => field ??= [.. Decode()];

    public SavedSlice this[int index] => Decoded[index];

    /// <summary>Encodes a tensor's slices, given the position of each file.</summary>
    public static byte[] Encode(SavedTensor tensor, Dictionary<string, int> files)
    {
        using var packed = new MemoryStream();
        using var writer = new BinaryWriter(packed);
        SavedSlice? previous = null;
        int previousFile = 0;
        foreach (SavedSlice slice in tensor.Slices)
        {
            int file = files[slice.File];
            if (previous is not null && file == previousFile + 1 && IsNextCopy(previous, slice))
            {
                writer.Write7BitEncodedInt(NextCopy);
                writer.Write(slice.Crc32c);
            }
            else
            {
                WriteSlice(writer, tensor.Name, slice, file);
            }

            previous = slice;
            previousFile = file;
        }

        return packed.ToArray();
    }

    public IEnumerator<SavedSlice> GetEnumerator() => Decode().GetEnumerator();

    IEnumerator IEnumerable.GetEnumerator() => GetEnumerator();

    private static bool IsNextCopy(SavedSlice previous, SavedSlice slice) =>
        slice.Copy == previous.Copy + 1 && slice.Key == previous.Key && slice.Crc32cOfBlocks is null
        && slice.Offset.SequenceEqual(previous.Offset) && slice.Shape.SequenceEqual(previous.Shape);

    private static void WriteSlice(BinaryWriter writer, string name, SavedSlice slice, int file)
    {
        IReadOnlyList<uint> checksums = slice.Crc32cOfBlocks ?? [slice.Crc32c];
        int keyNumber = slice.Key == name ? 1 : int.Parse(slice.Key.AsSpan(name.Length + 1), CultureInfo.InvariantCulture);
        long[] numbers = [checksums.Count, file, keyNumber, slice.Copy, .. slice.Offset, .. slice.Shape];
        foreach (long number in numbers) writer.Write7BitEncodedInt64(number);
        foreach (uint checksum in checksums) writer.Write(checksum);
    }

    private IEnumerable<SavedSlice> Decode()
    {
        using var packed = new MemoryStream(tensor.Packed!);
        using var reader = new BinaryReader(packed);
        SavedSlice? slice = null;
        int file = 0;
        while (packed.Position < packed.Length)
        {
            int checksumCount = reader.Read7BitEncodedInt();
            bool isNextCopy = checksumCount == NextCopy;
            file = isNextCopy ? file + 1 : reader.Read7BitEncodedInt();
            if (checksumCount is < 0 or > BlockChecksums.MaxBlocks || file < 0 || file >= files.Length || (isNextCopy && slice is null))
            {
                throw new InvalidDataException($"the 'packed_slices' of {tensor.Name} are invalid at byte {packed.Position}");
            }

            slice = isNextCopy
                ? new(files[file], slice!.Key, slice.Offset, slice.Shape, reader.ReadUInt32(), slice.Copy + 1)
                : ReadSlice(reader, files[file], checksumCount);
            yield return slice;
        }
    }

    private SavedSlice ReadSlice(BinaryReader reader, string file, int blocks)
    {
        string key = SavedSlice.KeyOf(tensor.Name, reader.Read7BitEncodedInt());
        int copy = reader.Read7BitEncodedInt();
        long[] offset = ReadDimensions(reader);
        long[] shape = ReadDimensions(reader);
        var checksums = new uint[blocks];
        for (int block = 0; block < blocks; block++) checksums[block] = reader.ReadUInt32();
        return new(file, key, offset, shape, checksums[^1], copy) { Crc32cOfBlocks = blocks > 1 ? checksums : null };
    }

    private long[] ReadDimensions(BinaryReader reader)
    {
        var numbers = new long[tensor.Shape.Count];
        for (int dimension = 0; dimension < numbers.Length; dimension++) numbers[dimension] = reader.Read7BitEncodedInt64();
        return numbers;
    }
}
