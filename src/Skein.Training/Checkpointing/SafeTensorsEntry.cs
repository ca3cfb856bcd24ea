using System.ComponentModel;
using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>A tensor in a safetensors file, any range of which can be read. It keeps no file open. Immutable and thread-safe.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class SafeTensorsEntry
{
    private readonly long offset;

    internal SafeTensorsEntry(string file, long valuesOffset, SafeTensor tensor)
    {
        (File, offset) = (file, valuesOffset + tensor.Begin);
        (Name, Type, Shape) = (tensor.Name, tensor.Type, tensor.Shape);
        Count = (tensor.End - tensor.Begin) / SafeTensorsHeader.SizeOf(Type);
    }

    /// <summary>The path of the file or shard that holds the tensor.</summary>
    public string File { get; }

    /// <summary>The tensor's name.</summary>
    public string Name { get; }

    /// <summary>The stored dtype.</summary>
    public ScalarType Type { get; }

    /// <summary>The tensor's shape.</summary>
    public IReadOnlyList<long> Shape { get; }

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
        Span<ushort> narrow = MemoryMarshal.Cast<float, ushort>(values)[..values.Length];
        file.ReadExactly(Type == ScalarType.Float32 ? MemoryMarshal.AsBytes(values) : MemoryMarshal.AsBytes(narrow));
        // Widening from the end overwrites only what has been read.
        for (int index = Type == ScalarType.Float32 ? -1 : values.Length - 1; index >= 0; index--)
        {
            values[index] = Type == ScalarType.Float16
                ? (float)BitConverter.UInt16BitsToHalf(narrow[index])
                : BitConverter.Int32BitsToSingle(narrow[index] << 16);
        }
    }
}
