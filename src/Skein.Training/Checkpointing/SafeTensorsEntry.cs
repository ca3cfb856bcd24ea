using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>A tensor in a safetensors file, any range of which can be read. It keeps no file open. Immutable and thread-safe.</summary>
internal sealed class SafeTensorsEntry
{
    private readonly long offset;
    private readonly SafeTensor header;

    internal SafeTensorsEntry(string file, long valuesOffset, SafeTensor tensor)
    {
        File = file;
        offset = valuesOffset + tensor.Begin;
        header = tensor;
        Count = (tensor.End - tensor.Begin) / SafeTensorsHeader.SizeOf(Type);
    }

    /// <summary>The path of the file or shard that holds the tensor.</summary>
    public string File { get; }

    /// <summary>The tensor's name.</summary>
    public string Name => header.Name;

    /// <summary>The stored dtype.</summary>
    public ScalarType Type => header.Type;

    /// <summary>The tensor's shape.</summary>
    public IReadOnlyList<long> Shape => header.Shape;

    /// <summary>The number of elements.</summary>
    public long Count { get; }

    /// <summary>Reads a range of the elements in row-major order, as a one-dimensional CPU tensor that the caller owns.</summary>
    /// <exception cref="InvalidDataException">The file has been truncated since it was listed.</exception>
    public Tensor Read(long start, long count)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(start);
        ArgumentOutOfRangeException.ThrowIfNegative(count);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(count, Count - start);
        using FileStream file = System.IO.File.OpenRead(File);
        file.Position = offset + (start * SafeTensorsHeader.SizeOf(Type));
        try
        {
            return TensorStream.Read(file, Name, [count], Type);
        }
        catch (EndOfStreamException error)
        {
            throw new InvalidDataException($"{File} ends inside '{Name}': it has changed since it was opened", error);
        }
    }

    /// <summary>Reads a range of a float32, float16 or bfloat16 tensor without LibTorch.</summary>
    /// <exception cref="InvalidOperationException">The tensor has another dtype.</exception>
    /// <exception cref="IOException">The file has been truncated since it was listed.</exception>
    public void ReadSingles(long start, Span<float> values)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(start);
        ArgumentOutOfRangeException.ThrowIfGreaterThan(values.Length, Count - start);
        if (Type is not (ScalarType.Float32 or ScalarType.Float16 or ScalarType.BFloat16))
        {
            throw new InvalidOperationException($"'{Name}' in {File} is {Type}, not fp32, fp16 or bf16");
        }

        using FileStream file = System.IO.File.OpenRead(File);
        file.Position = offset + (start * SafeTensorsHeader.SizeOf(Type));
        if (Type == ScalarType.Float32)
        {
            file.ReadExactly(MemoryMarshal.AsBytes(values));
            return;
        }

        // The 16-bit values are read into the buffer's first half. Widening from the end overwrites only those that are already converted.
        Span<ushort> narrow = MemoryMarshal.Cast<float, ushort>(values)[..values.Length];
        file.ReadExactly(MemoryMarshal.AsBytes(narrow));
        for (int index = values.Length - 1; index >= 0; index--)
        {
            values[index] = Type == ScalarType.Float16
                ? (float)BitConverter.UInt16BitsToHalf(narrow[index])
                : BitConverter.Int32BitsToSingle(narrow[index] << 16);
        }
    }
}
