using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class ParallelNormsTests
{
    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void Each_norm_has_the_bits_of_the_operator(int threads)
    {
        using DisposeScope scope = NewDisposeScope();
        using IntraOpThreads.Limit team = IntraOpThreads.Use(threads);
        Tensor values = arange(300_000, float32).sin();
        Tensor[] tensors =
            [values[..5], values, values[..0], values.view(600, 500).t(), values.to(float64), values[7..70_000], values[..40_000]];

        double[] norms = ParallelNorms.Compute(tensors);

        Assert.Equal(tensors.Select(static tensor => tensor.norm().to(float64).ToDouble()), norms);
    }
}
