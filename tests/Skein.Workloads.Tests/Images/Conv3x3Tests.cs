using Skein.Training.Kernels.Convolutions;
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

    [Theory]
    [InlineData(2, 4, 4, 1)]
    [InlineData(2, 7, 6, 2)]
    [InlineData(3, 1, 1, 2)]
    [InlineData(5, 30, 31, 1)]
    [InlineData(2, 50, 50, 1)]
    public void The_weight_gradient_from_patches_is_right_to_the_second_order(int images, int height, int width, long stride)
    {
        using var scope = NewDisposeScope();
        using var generator = new Generator(1);
        Tensor input = randn(images, 3, height, width, float64, generator: generator).requires_grad_();
        Tensor weight = randn(4, 3, 3, 3, float64, generator: generator).requires_grad_();

        Tensor[] expected = Differentiate(nn.functional.conv2d(input, weight, null, [stride, stride], [1, 1]));
        Tensor[] actual = Differentiate(Conv3x3Function.apply(input, weight, stride));

        Assert.All(expected.Zip(actual), static pair => Assert.True(pair.First.allclose(pair.Second, rtol: 1e-9, atol: 1e-7)));

        Tensor[] Differentiate(Tensor output)
        {
            IList<Tensor> first = autograd.grad([output.sin().sum()], [input, weight], retain_graph: true, create_graph: true);
            Tensor penalty = first[0].square().sum() + first[1].square().sum();
            return [output, .. first, .. autograd.grad([penalty], [input, weight])];
        }
    }
}
