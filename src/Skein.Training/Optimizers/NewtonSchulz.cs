using Skein.Training.Kernels.Cpu;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Moves all singular values of a matrix close to 1, with the five Newton-Schulz iterations of Jordan et al. 2024.</summary>
/// <remarks>
/// Muon orthogonalizes in bfloat16 only if the model's weights or the trainer's mixed precision have that type, and both sides of the
/// matrix exceed 256. Otherwise it uses float32.
/// </remarks>
internal static class NewtonSchulz
{
    /// <summary>Up to this shorter side, a GPU's products are cheap even in float32, and the launches matter more.</summary>
    public const int LargestCheapSide = 256;

    private const int Iterations = 5;
    private const float A = 3.4445f, B = -4.775f, C = 2.0315f;
    private const double SmallestNorm = 1e-7;

    // The momentum of a dead unit decays towards 0, and subnormal products of such values would slow down the CPU.
    private const double Negligible = 1e-9;

    /// <summary>Returns the orthogonalized values, contiguous and in their own shape and type.</summary>
    /// <param name="values">A contiguous matrix [rows, columns], or a GPU's stack [matrices, rows, columns].</param>
    /// <param name="type">The type of the products.</param>
    public static Tensor Orthogonalize(Tensor values, ScalarType type)
    {
        using DisposeScope scope = NewDisposeScope();
        using IDisposable? noAutocast = Autocast.Current?.Suspend();
        var shape = new MatrixShape(values.size(-2), values.size(-1));
        bool isTall = shape.Rows > shape.Columns;
        Tensor wide = Normalize(values, type, transposes: isTall);

        // The Gram matrix squares the condition number, so it is computed afresh halfway, and for every iteration with a short mantissa.
        bool hasShortMantissa = type == bfloat16 || (IsStack(values) && backends.cuda.matmul.allow_tf32);
        bool isCheap = IsStack(values) && shape.Shorter <= LargestCheapSide;
        bool reusesGram = shape.Longer >= 2 * shape.Shorter && !hasShortMantissa && !isCheap;
        for (int done = 0; done < Iterations;)
        {
            int count = reusesGram ? Math.Min(3, Iterations - done) : 1;
            using Tensor previous = wide;
            wide = IsStack(values) && !reusesGram ? IterateInThreeOperators(previous) : Iterate(previous, count);
            done += count;
        }

        return (isTall ? wide.transpose(-2, -1) : wide).contiguous().to(values.dtype).MoveToOuterDisposeScope();
    }

    private static Tensor Normalize(Tensor values, ScalarType type, bool transposes)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor converted = values.to(type);
        Tensor norms = IsStack(values) ? converted.view(values.size(0), 1, -1).norm(2, keepdim: true) : converted.norm();
        Tensor unit = converted.div(norms.clamp_min_(SmallestNorm));
        if (!IsStack(values)) unit = nn.functional.hardshrink(unit, Negligible);
        return (transposes ? unit.transpose(-2, -1) : unit).MoveToOuterDisposeScope();
    }

    /// <summary>Iterates on the small Gram matrix, so that any number of iterations takes two products with the wide matrix.</summary>
    private static Tensor Iterate(Tensor wide, int count)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor gram = MultiplySymmetric(wide, wide.transpose(-2, -1));   // [..., shorter, shorter]
        Tensor factor = EvaluatePolynomial(gram);
        Tensor product = factor.alias();
        for (int i = 1; i < count; i++)
        {
            Replace(ref gram, MultiplySymmetric(factor, gram));
            Replace(ref gram, MultiplySymmetric(gram, factor));
            Replace(ref factor, EvaluatePolynomial(gram));
            Replace(ref product, MultiplySymmetric(factor, product));
        }

        gram.Dispose();
        return Multiply(product, wide).MoveToOuterDisposeScope();
    }

    // A X + (B G + C G²) X
    private static Tensor IterateInThreeOperators(Tensor wide)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor gram = wide.bmm(wide.transpose(-2, -1));
        Replace(ref gram, AddProducts(B, gram, C, gram, gram));
        return AddProducts(A, wide, 1, gram, wide).MoveToOuterDisposeScope();
    }

    // A + B G + C G²
    private static Tensor EvaluatePolynomial(Tensor gram)
    {
        Tensor sum = SumPowers(gram);
        AddToDiagonal(sum, A);
        return sum;
    }

    private static unsafe void AddToDiagonal(Tensor square, float addend)
    {
        if (IsStack(square) || !FusedOptimizer.IsPlain(square, float32, square.numel()))
        {
            using Tensor diagonal = square.diagonal(0, -2, -1);
            diagonal.add_(addend);
            return;
        }

        // The two operators would take far longer to call than to compute.
        var rows = new FloatRows(square);
        for (int i = 0; i < rows.Width; i++) rows[i][i] += addend;
    }

    // B G + C G²
    private static Tensor SumPowers(Tensor gram)
    {
        if (IsStack(gram)) return AddProducts(B, gram, C, gram, gram);
        return SymmetricProduct.Suits(gram) ? SymmetricProduct.Compute(gram, gram).mul_(C).add_(gram, B) : gram.addmm(gram, gram, B, C);
    }

    // Polynomials of one Gram matrix commute, so their products are symmetric too.
    private static Tensor MultiplySymmetric(Tensor left, Tensor right) =>
        SymmetricProduct.Suits(left) ? SymmetricProduct.Compute(left, right) : Multiply(left, right);

    // beta · stack + alpha · left · right. TorchSharp's own baddbmm mixes up its operands.
    private static Tensor AddProducts(double beta, Tensor stack, double alpha, Tensor left, Tensor right) =>
        (Tensor)ScriptedOperators.Call("add_products", stack, left, right, beta, alpha);

    // Not matmul, which ends the process when a GPU is full.
    private static Tensor Multiply(Tensor left, Tensor right) => IsStack(left) ? left.bmm(right) : left.mm(right);

    private static bool IsStack(Tensor values) => values.dim() == 3;

    private static void Replace(ref Tensor tensor, Tensor next)
    {
        tensor.Dispose();
        tensor = next;
    }
}
