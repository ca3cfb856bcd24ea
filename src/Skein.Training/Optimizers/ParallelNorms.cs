using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>
/// Computes the norms of several tensors on a CPU. LibTorch sums a contiguous float32 tensor on one thread, however large it is. So each of
/// its threads gets whole tensors, which changes no bit of their norms.
/// </summary>
internal sealed class ParallelNorms(Tensor[] tensors, int[] indices, double[] norms) : IParallelBody
{
    public static double[] Compute(Tensor[] tensors)
    {
        var norms = new double[tensors.Length];
        ILookup<bool, int> isPlain = Enumerable.Range(0, tensors.Length)
            .ToLookup(index => FusedOptimizer.IsPlain(tensors[index], float32, tensors[index].numel()));
        foreach (int index in isPlain[false]) norms[index] = ReadNorm(tensors[index]);

        // In this order, the threads' shares are about equal.
        int[] plain = [.. isPlain[true].OrderByDescending(index => tensors[index].numel())];
        IntraOpThreads.Run(new ParallelNorms(tensors, plain, norms), elements: plain.Sum(index => tensors[index].numel()));
        return norms;
    }

    public void Run(int thread, int threads)
    {
        for (int i = thread; i < indices.Length; i += threads) norms[indices[i]] = ReadNorm(tensors[indices[i]]);
    }

    private static double ReadNorm(Tensor tensor)
    {
        using Tensor norm = tensor.norm();
        return norm.ReadNumber();
    }
}
