using System.Numerics;
using System.Runtime.CompilerServices;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Norms;

/// <summary>
/// The loops of <see cref="FusedRmsNorm"/> for one call. All tensors are contiguous float32, and the caller keeps them alive. The results
/// do not depend on the number of threads.
/// </summary>
internal sealed unsafe class RmsNormKernel(Tensor input, Tensor weight, float epsilon) : IParallelBody
{
    // Each block of rows has its own partial sum of the weight's gradient.
    private const int BlockRows = 32;

    private readonly int width = (int)weight.numel();
    private readonly long rows = input.numel() / weight.numel();
    private readonly float* inputs = Address(input), weights = Address(weight);
    private float* results, gradients, partialSums;

    private long Blocks => (rows + BlockRows - 1) / BlockRows;

    public void Forward(Tensor output)
    {
        results = Address(output);
        IntraOpThreads.Run(this, rows * width);
    }

    public (Tensor OfInput, Tensor OfWeight) Backward(Tensor gradient)
    {
        Tensor ofInput = empty(input.shape, float32, CPU), sums = zeros(Blocks, width, float32, CPU);
        results = Address(ofInput);
        gradients = Address(gradient);
        partialSums = Address(sums);
        IntraOpThreads.Run(this, rows * width);
        return (ofInput, sums.sum(dim: 0));
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Run(int thread, int threads)
    {
        long share = (Blocks + threads - 1) / threads * BlockRows;
        for (long row = thread * share; row < Math.Min(rows, (thread + 1) * share); row++)
        {
            long start = row * width;
            if (gradients is null) ForwardRow(inputs + start, results + start);
            else BackwardRow(inputs + start, gradients + start, results + start, partialSums + (row / BlockRows * width));
        }
    }

    private static float* Address(Tensor tensor) => (float*)BorrowedTensor.Address(tensor);

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private float ScaleOf(float* x)
    {
        Vector<float> squares = default;
        int i = 0;
        for (; i <= width - Vector<float>.Count; i += Vector<float>.Count) squares += Vector.Load(x + i) * Vector.Load(x + i);
        float sum = Vector.Sum(squares);
        for (; i < width; i++) sum += x[i] * x[i];
        return 1 / MathF.Sqrt((sum / width) + epsilon);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void ForwardRow(float* x, float* y)
    {
        float* w = weights;
        float scale = ScaleOf(x);
        int i = 0;
        for (; i <= width - Vector<float>.Count; i += Vector<float>.Count) (Vector.Load(x + i) * scale * Vector.Load(w + i)).Store(y + i);
        for (; i < width; i++) y[i] = x[i] * scale * w[i];
    }

    // With n = x · scale: dw = Σ g · n over the rows, and dx = scale · (g · w − n · mean(g · w · n)).
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void BackwardRow(float* x, float* g, float* dx, float* dw)
    {
        float* w = weights;
        float scale = ScaleOf(x);
        Vector<float> products = default;
        int i = 0;
        for (; i <= width - Vector<float>.Count; i += Vector<float>.Count)
        {
            Vector<float> term = Vector.Load(g + i) * (Vector.Load(x + i) * scale);
            (Vector.Load(dw + i) + term).Store(dw + i);
            products += term * Vector.Load(w + i);
        }

        float sum = Vector.Sum(products);
        for (; i < width; i++)
        {
            float term = g[i] * (x[i] * scale);
            dw[i] += term;
            sum += term * w[i];
        }

        float along = scale * sum / width;
        for (i = 0; i <= width - Vector<float>.Count; i += Vector<float>.Count)
        {
            (((Vector.Load(g + i) * Vector.Load(w + i)) - (Vector.Load(x + i) * along)) * scale).Store(dx + i);
        }

        for (; i < width; i++) dx[i] = ((g[i] * w[i]) - (x[i] * along)) * scale;
    }
}
