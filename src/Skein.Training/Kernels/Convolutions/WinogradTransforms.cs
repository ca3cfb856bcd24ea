using System.Numerics;
using System.Runtime.CompilerServices;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Convolutions;

/// <summary>
/// The one-dimensional transforms of F(4, 3) in Lavin and Gray 2016, "Fast algorithms for convolutional neural networks". Each takes one
/// vector of channels from positions that are a step apart.
/// </summary>
internal static unsafe class WinogradTransforms
{
    /// <summary>The outputs along a tile's side, and the inputs or coefficients from which they follow.</summary>
    public const int Outputs = 4, Inputs = 6;

    // The interpolation points are 0, ±P, ±Q and infinity. The paper's 1 and 2 would round several times worse.
    private const float P = 0.625f, Q = 1.5f, PP = P * P, QQ = Q * Q;

    /// <summary>Returns G ⊗ G, [36, 9], which takes a filter to its coefficients.</summary>
    public static Tensor CreateFilterMatrix()
    {
        const double OfP = 2.0 * PP * (PP - QQ), OfQ = 2.0 * QQ * (QQ - PP);
        double[] rows = [.. Row(0, PP * QQ), .. Row(P, OfP), .. Row(-P, OfP), .. Row(Q, OfQ), .. Row(-Q, OfQ), 0, 0, 1];
        Tensor g = tensor(rows, [Inputs, 3]);
        return g.kron(g).to(float32);

        static double[] Row(double point, double divisor) => [1 / divisor, point / divisor, point * point / divisor];
    }

    /// <summary>Bᵀ: six inputs to six coefficients.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static void TransformInputs(float* source, nint step, float* target, nint targetStep)
    {
        Vector<float> d1 = Vector.Load(source + step), d2 = Vector.Load(source + (2 * step));
        Vector<float> d3 = Vector.Load(source + (3 * step)), d4 = Vector.Load(source + (4 * step));
        Add(Add(d4, -(PP + QQ), d2), PP * QQ, Vector.Load(source)).Store(target);
        StorePair(Add(d4, -QQ, d2), Add(d3, -QQ, d1) * P, target + targetStep, targetStep);
        StorePair(Add(d4, -PP, d2), Add(d3, -PP, d1) * Q, target + (3 * targetStep), targetStep);
        Add(Add(Vector.Load(source + (5 * step)), -(PP + QQ), d3), PP * QQ, d1).Store(target + (5 * targetStep));
    }

    /// <summary>Aᵀ: six coefficients to four outputs, each plus a bias.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static void RestoreOutputs(float* source, nint step, float* target, nint targetStep, Vector<float> bias)
    {
        Vector<float> m1 = Vector.Load(source + step), m2 = Vector.Load(source + (2 * step));
        Vector<float> m3 = Vector.Load(source + (3 * step)), m4 = Vector.Load(source + (4 * step));
        Vector<float> evenOfP = m1 + m2, oddOfP = m1 - m2;
        Vector<float> evenOfQ = m3 + m4, oddOfQ = m3 - m4;
        (bias + Vector.Load(source) + evenOfP + evenOfQ).Store(target);
        Add(Add(bias, P, oddOfP), Q, oddOfQ).Store(target + targetStep);
        Add(Add(bias, PP, evenOfP), QQ, evenOfQ).Store(target + (2 * targetStep));
        Add(Add(bias + Vector.Load(source + (5 * step)), PP * P, oddOfP), QQ * Q, oddOfQ).Store(target + (3 * targetStep));
    }

    /// <summary>A, the adjoint of <see cref="RestoreOutputs"/>: four values to six coefficients.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static void TransformOutputs(float* source, nint step, float* target, nint targetStep)
    {
        Vector<float> y0 = Vector.Load(source), y1 = Vector.Load(source + step);
        Vector<float> y2 = Vector.Load(source + (2 * step)), y3 = Vector.Load(source + (3 * step));
        y0.Store(target);
        StorePair(Add(y0, PP, y2), Add(y1, PP, y3) * P, target + targetStep, targetStep);
        StorePair(Add(y0, QQ, y2), Add(y1, QQ, y3) * Q, target + (3 * targetStep), targetStep);
        y3.Store(target + (5 * targetStep));
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector<float> Add(Vector<float> sum, float factor, Vector<float> term) =>
        Vector.MultiplyAddEstimate(term, new(factor), sum);

    // The coefficients of a point and of its negative.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static void StorePair(Vector<float> even, Vector<float> odd, float* target, nint step)
    {
        (even + odd).Store(target);
        (even - odd).Store(target + step);
    }
}
