using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Training.Kernels.Cpu;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Noise;

/// <summary>
/// Replaces <c>aten::dropout</c> on the CPU, also inside LibTorch's own layers. The mask is a vectorized hash of each element's position,
/// keyed by one draw from torch's generator. So it repeats with the generator's state on any number of threads, but is not LibTorch's mask.
/// </summary>
internal static unsafe class DropoutKernel
{
    // The elements of one piece of parallel work: a whole number of vectors on every processor.
    private const int Block = 1024;

    /// <summary>Whether a mask has been drawn in this process.</summary>
    public static bool HasRun { get; private set; }

    public static void Register(OperatorKernels kernels) => kernels.Add("dropout", &Run);

    // dropout(Tensor input, float p, bool train). An input that stays on the stack is the result.
    [UnmanagedCallersOnly]
    private static void Run(ulong* stack, ulong inputs, ulong outputs)
    {
        double probability = BitConverter.UInt64BitsToDouble(stack[1]);
        byte isTraining = (byte)stack[2];
        bool isValid = probability is >= 0 and <= 1;
        if (isValid && (isTraining == 0 || probability == 0)) return;
        using DisposeScope scope = NewDisposeScope();
        Tensor input = OperatorKernels.Own(stack[0]);
        try
        {
            ArgumentOutOfRangeException.ThrowIfNotEqual(isValid, true);
            stack[0] = OperatorKernels.CreateHandle(input * DrawMask(input, probability));
        }
        catch (Exception)
        {
            stack[0] = OperatorKernels.Fail(() => THSNN_dropout(input.Handle, probability, isTraining, isInPlace: 0));
        }
    }

    private static Tensor DrawMask(Tensor input, double probability)
    {
        if (probability == 1) return zeros([], input.dtype, CPU);
        Tensor mask = empty_like(input);
        if (mask.is_sparse || mask.dtype is not (ScalarType.Float32 or ScalarType.BFloat16))
        {
            return mask.bernoulli_(1 - probability).div_(1 - probability);
        }

        HasRun = true;
        long key = randint(long.MaxValue, [1], int64, CPU).item<long>();
        float factor = (float)(1 / (1 - probability));
        uint threshold = (uint)(probability * uint.MaxValue);
        nint address = BorrowedTensor.Address(mask);
        long length = mask.numel();
        bool isHalf = mask.dtype == ScalarType.BFloat16;
        FloatRows.Repeat((length + Block - 1) / Block, Block, block =>
        {
            uint* values = stackalloc uint[Block];
            long first = block * Block;
            int count = (int)Math.Min(Block, length - first);
            FillBlock(values, count, first, key, threshold, factor);
            if (isHalf) Narrow(values, (ushort*)address + first, count);
            else new Span<uint>(values, count).CopyTo(new Span<uint>((uint*)address + first, count));
        });
        return mask;
    }

    // Writes whole vectors, each element of which is 0 or the factor.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void FillBlock(uint* values, int count, long first, long key, uint threshold, float factor)
    {
        var kept = new Vector<uint>(BitConverter.SingleToUInt32Bits(factor));
        var limit = new Vector<uint>(threshold);
        long start = key + first;
        var stream = new Vector<uint>((uint)(start >> 32));
        Vector<uint> counter = Vector<uint>.Indices + new Vector<uint>((uint)start);
        for (int i = 0; i < count; i += Vector<uint>.Count)
        {
            Vector<uint> hash = Mix(Mix(counter) ^ stream);
            (Vector.GreaterThanOrEqual(hash, limit) & kept).Store(values + i);
            counter += new Vector<uint>((uint)Vector<uint>.Count);
        }
    }

    // The finalizer of MurmurHash3.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector<uint> Mix(Vector<uint> bits)
    {
        bits = (bits ^ (bits >>> 16)) * 0x85ebca6bu;
        bits = (bits ^ (bits >>> 13)) * 0xc2b2ae35u;
        return bits ^ (bits >>> 16);
    }

    // Rounds float32 values to the nearest bfloat16.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void Narrow(uint* values, ushort* target, int count)
    {
        const uint half = 0x8000;
        int lanes = Vector<uint>.Count;
        int whole = count - (count % (2 * lanes));
        for (int i = 0; i < whole; i += 2 * lanes)
        {
            Vector<uint> lower = Vector.Load(values + i) + new Vector<uint>(half);
            Vector<uint> upper = Vector.Load(values + i + lanes) + new Vector<uint>(half);
            Vector.Narrow(lower >>> 16, upper >>> 16).Store(target + i);
        }

        for (int i = whole; i < count; i++) target[i] = (ushort)((values[i] + half) >> 16);
    }

    [DllImport("LibTorchSharp")]
    private static extern nint THSNN_dropout(nint input, double probability, byte isTraining, byte isInPlace);
}
