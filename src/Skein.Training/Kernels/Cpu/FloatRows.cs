using static TorchSharp.torch;

namespace Skein.Training.Kernels.Cpu;

/// <summary>The rows along the last dimension of a contiguous float32 tensor on the CPU. The caller keeps the tensor alive.</summary>
internal readonly unsafe struct FloatRows(Tensor tensor)
{
    private readonly float* first = (float*)BorrowedTensor.Address(tensor);

    public int Width { get; } = (int)tensor.size(-1);

    public long Count { get; } = tensor.numel() / tensor.size(-1);

    public float* this[long row] => first + (row * Width);

    /// <summary>Calls a function with each number below a count on LibTorch's threads, given the elements of one call.</summary>
    public static void Repeat(long count, long elements, Action<long> body) => IntraOpThreads.Run(new Loop(count, body), count * elements);

    /// <summary>Calls a function with the number of each row, on LibTorch's threads.</summary>
    public void ForEach(Action<long> body) => Repeat(Count, Width, body);

    private sealed class Loop(long count, Action<long> body) : IParallelBody
    {
        public void Run(int thread, int threads)
        {
            long end = count * (thread + 1) / threads;
            for (long at = count * thread / threads; at < end; at++) body(at);
        }
    }
}
