using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;
using Skein.Training.Kernels.Cpu;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Rotary;

/// <summary>Applies rotary embeddings in one pass. Pair i of a head of width d is its elements i and i + d/2.</summary>
/// <param name="table">The cosines and the signed sines of each position, [t, 2, d] or [n, t, 2, d].</param>
internal sealed unsafe class FusedRotary(Tensor table) : FusedOperator
{
    public static bool Suits(Tensor heads) =>
        (Accepts(heads) || AcceptsMixed(heads)) && heads.size(-1) % (2 * Vector128<float>.Count) == 0;

    /// <summary>Rotates float32 heads [n, t, h, d].</summary>
    public Tensor Apply(Tensor heads) => Run(heads);

    protected override Tensor Forward(Tensor[] inputs, List<Tensor> saved)
    {
        saved.Add(table);
        return Rotate(inputs[0], table, direction: 1);
    }

    protected override Tensor[] Backward(Tensor gradient, List<Tensor> saved) => [Rotate(gradient, saved[0], direction: -1)];

    private static Tensor Rotate(Tensor heads, Tensor table, float direction)
    {
        Tensor rotated = empty(heads.shape, float32, CPU);
        FloatRows inputs = new(heads.contiguous().flatten(2)), outputs = new(rotated.flatten(2));
        FloatRows angles = new(table.contiguous().flatten(-2));
        int headWidth = (int)heads.size(-1);
        inputs.ForEach(at => RotateToken(inputs[at], outputs[at], inputs.Width, angles[at % angles.Count], headWidth, direction));
        return rotated;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void RotateToken(float* inputs, float* outputs, int width, float* cosines, int headWidth, float direction)
    {
        int half = headWidth / 2;
        float* sines = cosines + headWidth + half;
        for (int head = 0; head < width; head += headWidth)
        {
            for (int i = 0; i < half; i += Vector128<float>.Count)
            {
                Vector128<float> cosine = Vector128.Load(cosines + i);
                Vector128<float> sine = Vector128.Load(sines + i) * direction;
                Vector128<float> first = Vector128.Load(inputs + head + i);
                Vector128<float> second = Vector128.Load(inputs + head + half + i);
                ((first * cosine) - (second * sine)).Store(outputs + head + i);
                ((second * cosine) + (first * sine)).Store(outputs + head + half + i);
            }
        }
    }
}
