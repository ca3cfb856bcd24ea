using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>
/// Computes the norms of several tensors on a CPU. LibTorch sums even a large contiguous float32 tensor on one thread, so giving each
/// thread whole tensors is faster, and changes no bit of their norms.
/// </summary>
internal static class ParallelNorms
{
    public static double[] Compute(Tensor[] tensors)
    {
        var norms = new double[tensors.Length];
        long[] sizes = Array.ConvertAll(tensors, static tensor => tensor.numel());
        ILookup<bool, int> isPlain =
            Enumerable.Range(0, tensors.Length).ToLookup(index => FusedOptimizer.IsPlain(tensors[index], float32, sizes[index]));
        foreach (int index in isPlain[false]) ReadNorm(index);
        long elements = isPlain[true].Sum(index => sizes[index]);
        MatrixThreads.RunOnSingleThreads(isPlain[true], index => sizes[index], elements, ReadNorm);
        return norms;

        void ReadNorm(int index)
        {
            using Tensor norm = tensors[index].norm();
            norms[index] = norm.ReadNumber();
        }
    }
}
