using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Multiplies two matrices whose product is symmetric, by computing its lower blocks and mirroring them.</summary>
internal static class SymmetricProduct
{
    public const int FewestRows = 192;

    // Smaller blocks would save more multiplications, but MKL would pack the right factor more often.
    private const int Block = 128;

    public static bool Suits(Tensor left) => FusedOperator.Accepts(left) && left.size(0) >= FewestRows;

    public static Tensor Compute(Tensor left, Tensor right)
    {
        long size = left.size(0);
        Tensor product = empty(size, size, float32, CPU);
        for (long first = 0; first < size; first += Block)
        {
            using DisposeScope scope = NewDisposeScope();
            long count = Math.Min(Block, size - first);
            long end = first + count;
            Tensor lower = product.narrow(0, first, count).narrow(1, 0, end);
            lower.addmm_(left.narrow(0, first, count), right.narrow(1, 0, end), beta: 0, alpha: 1);
            product.narrow(0, 0, first).narrow(1, first, count).copy_(lower.narrow(1, 0, first).t());
        }

        return product;
    }
}
