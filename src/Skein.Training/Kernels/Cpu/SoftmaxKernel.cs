using System.Numerics;
using System.Runtime.CompilerServices;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Cpu;

/// <summary>Softmax and its gradient, in place.</summary>
internal static unsafe class SoftmaxKernel
{
    private static int Lanes => Vector<float>.Count;

    /// <summary>Replaces contiguous logits [n, classes] by probabilities, and returns the log-probabilities of labels [n, 1].</summary>
    public static Tensor Apply(Tensor logits, Tensor labels)
    {
        Tensor chosen = logits.gather(1, labels);
        FloatRows rows = new(logits), results = new(chosen);
        rows.ForEach(row =>
        {
            (float largest, float sum) = ApplyToRow(rows[row], rows.Width, scale: 1);
            // In this order, large logits cancel before they can round a small loss away.
            *results[row] = *results[row] - largest - MathF.Log(sum);
        });
        return chosen;
    }

    /// <summary>Replaces values by softmax(scale · values). Returns the largest value, and the denominator relative to it.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static (float Largest, float Sum) ApplyToRow(float* values, int count, float scale)
    {
        int whole = count - (count % Lanes);
        float largest = FindLargest(values, count);
        Vector<float> sums = default;
        for (int i = 0; i < whole; i += Lanes)
        {
            Vector<float> terms = VectorExponential.Compute((Vector.Load(values + i) - new Vector<float>(largest)) * scale);
            terms.Store(values + i);
            sums += terms;
        }

        float sum = Vector.Sum(sums);
        for (int i = whole; i < count; i++)
        {
            values[i] = VectorExponential.Compute(new((values[i] - largest) * scale))[0];
            sum += values[i];
        }

        float inverse = 1 / sum;
        for (int i = 0; i < whole; i += Lanes) (Vector.Load(values + i) * inverse).Store(values + i);
        for (int i = whole; i < count; i++) values[i] *= inverse;
        return (largest, sum);
    }

    /// <summary>Replaces the gradient g of probabilities p by scale · p · (g − Σ p g). The count fills whole vectors.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static void BackpropagateRow(float* gradient, float* probabilities, int count, float scale)
    {
        Vector<float> products = default;
        for (int i = 0; i < count; i += Lanes) products += Vector.Load(gradient + i) * Vector.Load(probabilities + i);
        var mean = new Vector<float>(Vector.Sum(products));
        for (int i = 0; i < count; i += Lanes)
        {
            ((Vector.Load(gradient + i) - mean) * Vector.Load(probabilities + i) * scale).Store(gradient + i);
        }
    }

    // It may overlook a NaN, which reaches the sum anyway.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static float FindLargest(float* values, int count)
    {
        int whole = count - (count % Lanes);
        float largest = *values;
        var ofLanes = new Vector<float>(largest);
        for (int i = 0; i < whole; i += Lanes) ofLanes = Vector.MaxNative(ofLanes, Vector.Load(values + i));
        for (int i = 0; i < Lanes; i++) largest = float.MaxNative(largest, ofLanes[i]);
        for (int i = whole; i < count; i++) largest = float.MaxNative(largest, values[i]);
        return largest;
    }
}
