using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.State;

/// <summary>Moves a tensor's bytes in pieces, because <c>Tensor.bytes</c> is a span and therefore limited to 2 GiB.</summary>
internal static unsafe class TensorStream
{
    /// <summary>The most dimensions that a tensor in a file may have; LibTorch's reductions have the same limit.</summary>
    public const int MaxDimensions = 64;

    private const int PieceBytes = 1 << 30;

    /// <summary>Passes the elements of a tensor of any device and strides to <paramref name="consume"/>, in row-major order.</summary>
    public static void Write(Tensor value, Action<ReadOnlySpan<byte>> consume)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor plain = HostStaging.ToHost(value).resolve_conj().resolve_neg().contiguous();
        byte* memory = (byte*)BorrowedTensor.Address(plain);
        long length = plain.numel() * plain.ElementSize;
        for (long at = 0; at < length; at += PieceBytes) consume(Piece(memory, at, length));
    }

    /// <summary>Reads a new CPU tensor from the stream's current position.</summary>
    /// <exception cref="EndOfStreamException">The stream ends early.</exception>
    /// <exception cref="InvalidDataException">The tensor does not fit into memory.</exception>
    public static Tensor Read(Stream stream, string name, long[] shape, ScalarType type)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor value;
        try
        {
            value = empty(shape, type, device: CPU);
        }
        catch (ExternalException error)
        {
            throw new InvalidDataException($"cannot allocate memory for '{name}' of shape [{string.Join(", ", shape)}]", error);
        }

        byte* memory = (byte*)BorrowedTensor.Address(value);
        long length = value.numel() * value.ElementSize;
        for (long at = 0; at < length; at += PieceBytes) stream.ReadExactly(Piece(memory, at, length));
        return value.MoveToOuterDisposeScope();
    }

    private static Span<byte> Piece(byte* memory, long at, long length) => new(memory + at, (int)Math.Min(PieceBytes, length - at));
}
