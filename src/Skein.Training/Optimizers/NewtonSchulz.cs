using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Moves all singular values of a matrix close to 1, with the five Newton-Schulz iterations of Jordan et al. 2024.</summary>
/// <remarks>
/// GPUs compute large matrices in bfloat16, as PyTorch does. CPUs compute in float32, because most have no fast bfloat16 products. Float64
/// is kept.
/// </remarks>
internal static class NewtonSchulz
{
    private const int Iterations = 5;
    private const float A = 3.4445f, B = -4.775f, C = 2.0315f;
    private const double SmallestNorm = 1e-7;

    // Up to this shorter side, the products are cheap on a GPU. In bfloat16, the number of ranks would change a small model's losses.
    private const int LargestExactSide = 256;

    // The momentum of a dead unit decays towards 0, and subnormal products of such values would slow down the CPU.
    private const double Negligible = 1e-9;

    /// <summary>Returns the orthogonalized matrix, contiguous and in the shape and type of <paramref name="values"/>.</summary>
    public static Tensor Orthogonalize(Tensor values, MatrixShape shape)
    {
        using DisposeScope scope = NewDisposeScope();
        using IDisposable? noAutocast = Autocast.Current?.Suspend();
        bool isLargeOnGpu = values.device_type == DeviceType.CUDA && shape.Shorter > LargestExactSide;
        ScalarType type = isLargeOnGpu ? ScalarType.BFloat16 : float32;
        if (values.dtype == float64) type = float64;
        Tensor matrix = values.contiguous().view(shape.Rows, shape.Columns).to(type);
        matrix = nn.functional.hardshrink(matrix.div(matrix.norm().clamp_min_(SmallestNorm)), Negligible);
        bool isTall = shape.Rows > shape.Columns;
        Tensor wide = isTall ? matrix.t() : matrix;

        // The Gram matrix squares the condition number, so it is computed afresh halfway, and for every iteration in bfloat16.
        bool reusesGram = shape.Longer >= 2 * shape.Shorter && type != ScalarType.BFloat16;
        for (int done = 0; done < Iterations;)
        {
            int count = reusesGram ? Math.Min(3, Iterations - done) : 1;
            using Tensor previous = wide;
            wide = Iterate(previous, count);
            done += count;
        }

        return (isTall ? wide.t() : wide).to(values.dtype).contiguous().view(values.shape).MoveToOuterDisposeScope();
    }

    /// <summary>Iterates on the small Gram matrix, so that any number of iterations takes two products with the wide matrix.</summary>
    private static Tensor Iterate(Tensor wide, int count)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor gram = wide.mm(wide.t());   // [shorter, shorter]
        Tensor factor = EvaluatePolynomial(gram);
        Tensor product = factor;
        for (int i = 1; i < count; i++)
        {
            gram = factor.mm(gram).mm(factor);
            factor = EvaluatePolynomial(gram);
            product = factor.mm(product);
        }

        return product.mm(wide).MoveToOuterDisposeScope();
    }

    // A + B G + C G²
    private static Tensor EvaluatePolynomial(Tensor gram)
    {
        Tensor sum = gram.addmm(gram, gram, B, C);
        sum.diagonal(0, 0, 1).add_(A);
        return sum;
    }
}
