using Skein.Workloads.Models;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

public class Conv3x3Tests
{
    [Theory]
    [InlineData(2, 4, 4, 1)]
    [InlineData(2, 7, 5, 2)]
    [InlineData(3, 1, 1, 1)]
    [InlineData(1, 2, 2, 2)]
    [InlineData(9, 6, 6, 1)]
    public void Outputs_and_gradients_are_those_of_LibTorchs_convolution(int images, int height, int width, int stride)
    {
        using var scope = NewDisposeScope();
        using var generator = new Generator(1);
        using var layer = new Conv3x3(5, 40, stride);
        Tensor input = randn(images, 5, height, width, generator: generator).requires_grad_();
        Tensor expected = nn.functional.conv2d(input, layer.weight, null, [stride, stride], [1, 1]);
        Tensor outputGradient = randn(expected.shape, generator: generator);

        Tensor actual = layer.call(input);

        Assert.Equal(expected.shape, actual.shape);
        foreach ((Tensor truth, Tensor value) in Differentiate(expected).Zip(Differentiate(actual)))
        {
            Assert.True(truth.allclose(value, rtol: 0, atol: 1e-4));
        }

        Tensor[] Differentiate(Tensor output) => [output, .. autograd.grad([output], [input, layer.weight], [outputGradient])];
    }
}
