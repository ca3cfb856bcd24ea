using Skein.Training.Kernels.Norms;
using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

[Trait("Kind", "Numeric")]
public sealed class FusedRmsNormTests
{
    private const double Epsilon = 1e-2;

    [Theory]
    [InlineData(1, 1, false)]
    [InlineData(5, 3, false)]
    [InlineData(333, 101, false)]
    [InlineData(33, 40, true)]
    public void Values_and_gradients_equal_the_formula_in_float64(int rows, int width, bool transposed)
    {
        using var scope = NewDisposeScope();
        (Tensor input, Tensor weight, Tensor upstream) = Make(rows, width);
        Tensor given = transposed ? input.transpose(0, 2).contiguous().transpose(0, 2) : input;
        AssertClose(Results(Formula(given, weight), upstream, input, weight), Results(Fused(given, weight), upstream, input, weight));
    }

    [Fact]
    public void Second_derivatives_equal_the_formulas()
    {
        using var scope = NewDisposeScope();
        (Tensor input, Tensor weight, Tensor upstream) = Make(5, 11);
        AssertClose(Penalty(Formula(input, weight)), Penalty(Fused(input, weight)));

        Tensor[] Penalty(Tensor output) => Results(
            autograd.grad([(output * upstream).sum()], [input], retain_graph: true, create_graph: true)[0], upstream, input, weight);
    }

    [Fact]
    public void The_bits_do_not_depend_on_the_number_of_threads()
    {
        using var scope = NewDisposeScope();
        (Tensor input, Tensor weight, Tensor upstream) = Make(333, 101);
        Assert.Equal(On(threads: 1), On(threads: 3));

        Tensor[] On(int threads)
        {
            using IntraOpThreads.Limit limit = IntraOpThreads.Use(threads);
            return Results(Fused(input, weight), upstream, input, weight);
        }
    }

    [Fact]
    public void A_frozen_weight_gets_no_gradient_and_no_tensor_is_left_behind()
    {
        long before = DisposeScopeManager.Statistics.ThreadTotalLiveCount;
        using (NewDisposeScope())
        {
            Tensor input = randn(4, 8, requires_grad: true), weight = ones(8);
            Fused(input, weight).sum().backward();
            Assert.Equal((true, false), (input.grad is not null, weight.grad is not null));
        }

        Assert.Equal(before, DisposeScopeManager.Statistics.ThreadTotalLiveCount);
    }

    [Fact]
    public void Other_types_and_shapes_are_refused()
    {
        using var scope = NewDisposeScope();
        Assert.Throws<ArgumentException>(static () => Fused(ones(2, 8), ones(7)));
        Assert.Throws<ArgumentException>(static () => Fused(ones(2, 8, dtype: bfloat16), ones(8)));
        Assert.Throws<ArgumentException>(static () => Fused(ones(0, 8), ones(8)));
    }

    private static (Tensor Input, Tensor Weight, Tensor Upstream) Make(int rows, int width) => Models.Seeded(
        4, () => (randn(2, rows, width, requires_grad: true), randn(width, requires_grad: true), randn(2, rows, width)));

    private static Tensor Fused(Tensor input, Tensor weight) => FusedRmsNorm.Apply(input, weight, Epsilon);

    private static Tensor Formula(Tensor input, Tensor weight) =>
        input.@double() / (input.@double().square().mean([-1], keepdim: true) + Epsilon).sqrt() * weight;

    private static Tensor[] Results(Tensor output, Tensor upstream, Tensor input, Tensor weight) =>
        [output, .. autograd.grad([(output * upstream).sum()], [input, weight], retain_graph: true)];

    private static void AssertClose(Tensor[] expected, Tensor[] actual) => Assert.All(
        expected.Zip(actual),
        static pair => Assert.InRange(
            (pair.First - pair.Second).abs().max().ToDouble(), 0, 1e-5 * (1 + pair.First.abs().max().ToDouble())));
}
