using System.Buffers.Binary;

namespace Skein.TestKit;

/// <summary>Writes NIfTI files of bytes, without an orientation.</summary>
public static class TestNifti
{
    public const int HeaderBytes = 352;

    /// <summary>Takes the lengths of the axes, the fastest first.</summary>
    public static byte[] Encode(int[] sides, IEnumerable<byte> voxels)
    {
        Span<byte> header = new byte[HeaderBytes];
        BinaryPrimitives.WriteInt32LittleEndian(header, 348);
        foreach ((int axis, int side) in sides.Prepend(sides.Length).Index()) header[40 + (2 * axis)] = (byte)side;
        header[70] = 2;
        header[72] = 8;
        for (int axis = 0; axis < 4; axis++) BinaryPrimitives.WriteSingleLittleEndian(header[(76 + (4 * axis))..], 1 + (0.1f * axis));
        BinaryPrimitives.WriteSingleLittleEndian(header[108..], HeaderBytes);
        "n+1"u8.CopyTo(header[344..]);
        return [.. header, .. voxels];
    }
}
