using System.Numerics;
using Skein.Training.Kernels;
using Skein.Training.Kernels.Activations;
using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.Convolutions;
using Skein.Training.Kernels.Cpu;
using Skein.Training.Kernels.Rotary;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Compares each fused operator with LibTorch's own operators in float64.</summary>
[Trait("Kind", "Native")]
public class FusedOperatorTests
{
    [Theory]
    [InlineData(1, 16, 16, 1, 1)]
    [InlineData(2, 16, 32, 7, 7)]
    [InlineData(1, 48, 16, 13, 6)]
    [InlineData(3, 32, 32, 30, 37)]
    public void Winograd_is_a_convolution(long images, long inputs, long outputs, long height, long width)
    {
        long[][] shapes = [[images, inputs, height, width], [outputs, inputs, 3, 3], [outputs]];

        AssertEqual(Fused, Composed, shapes);
        AssertEqual(Fused, Composed, shapes[..2]);

        // A residual block changes the result in place.
        static Tensor Fused(Tensor[] x) => WinogradConvolution.Apply(x[0], x[1], x.ElementAtOrDefault(2)).neg_();
        static Tensor Composed(Tensor[] x) => -nn.functional.conv2d(x[0], x[1], x.ElementAtOrDefault(2), [1, 1], [1, 1]);
    }

    [Theory]
    [InlineData(1, 80, 1)]
    [InlineData(2, 256, 1)]
    [InlineData(2, 144, 20)]
    public void Attention_in_blocks_is_causal_attention(long sequences, long tokens, double sharpness)
    {
        long[] shape = [sequences, tokens, 3, 12];

        AssertEqual(
            x => FusedAttention.Apply(Heads(x[0]) * sharpness, Heads(x[1]), Heads(x[2])),
            x => nn.functional.scaled_dot_product_attention(Heads(x[0]) * sharpness, Heads(x[1]), Heads(x[2]), is_casual: true),
            [shape, shape, shape]);

        static Tensor Heads(Tensor tokens) => tokens.transpose(1, 2);
    }

    [Theory]
    [InlineData(1)]
    [InlineData(60)]
    public void SwiGlu_is_a_gated_silu(double scale) => AssertEqual(
        x => FusedSwiGlu.Apply(x[0] * scale, x[1].t()), x => nn.functional.silu(x[0] * scale) * x[1].t(), [[700, 48], [48, 700]]);

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public void Rotary_embeddings_turn_the_halves_of_a_head(long tables)
    {
        using var scope = NewDisposeScope();
        Tensor angles = arange(tables * 5 * 12, float32).view(tables, 5, 1, 12);
        Tensor cos = angles.cos(), sin = angles.sin();
        Tensor table = cat([cat([cos, cos], 3), cat([-sin, sin], 3)], 2);

        AssertEqual(x => new FusedRotary(table).Apply(x[0]), x => Rotate(x[0].chunk(2, 3)), [[2, 5, 3, 24]]);

        Tensor Rotate(Tensor[] halves) => cat([(halves[0] * cos) - (halves[1] * sin), (halves[0] * sin) + (halves[1] * cos)], 3);
    }

    [Theory]
    [InlineData(3)]
    [InlineData(1003)]
    public void Softmax_in_place_takes_any_number_of_classes_and_keeps_NaN(long classes)
    {
        using var scope = NewDisposeScope();
        using var generator = new Generator(1);
        Tensor logits = (randn(40, classes, generator: generator) * 30) + 1000;
        Tensor labels = logits.argmax(1, keepdim: true);
        logits[0, 1] = float.NaN;
        logits[1, 2] = float.NegativeInfinity;
        Tensor exact = logits.to(float64);

        Tensor chosen = SoftmaxKernel.Apply(logits, labels);

        Assert.True(exact.softmax(1).allclose(logits.to(float64), rtol: 1e-5, atol: 1e-20, equal_nan: true));
        Assert.True(exact.log_softmax(1).gather(1, labels).allclose(chosen.to(float64), rtol: 1e-6, atol: 1e-6, equal_nan: true));
    }

    [Fact]
    public void SwiGlu_and_attention_under_autocast_only_round_their_results()
    {
        long[] heads = [2, 3, 80, 12];

        AssertRounded(x => FusedSwiGlu.Apply(x[0], x[1]), x => nn.functional.silu(x[0]) * x[1], [[70, 48], [70, 48]]);
        AssertRounded(
            x => FusedAttention.Apply(x[0], x[1], x[2]),
            x => nn.functional.scaled_dot_product_attention(x[0], x[1], x[2], is_casual: true),
            [heads, heads, heads]);
    }

    [Fact]
    public void Vectors_are_rounded_to_bfloat16_as_in_LibTorch()
    {
        using var scope = NewDisposeScope();
        // Two ties, the largest number, and a NaN that would round to infinity.
        float[] special = [1 + (1f / 256), 1 + (3f / 256), float.MaxValue, BitConverter.UInt32BitsToSingle(0x7F800001), -0.1f];
        Tensor values = tensor(special).repeat(16);
        Tensor rounded = empty(values.shape, bfloat16);
        VectorRows source = new(values), target = new(rounded);

        for (int i = 0; i < values.numel(); i += Vector<float>.Count) target.Store(i, source.Load(i));

        Assert.Equal(values.to(bfloat16).to(float32).data<float>().ToArray(), rounded.to(float32).data<float>().ToArray());
    }

    [Theory]
    [InlineData(ScalarType.BFloat16, true)]
    [InlineData(ScalarType.Float16, false)]
    public void Under_autocast_only_bfloat16_is_fused_and_never_by_Winograd(ScalarType type, bool isFused)
    {
        using var scope = NewDisposeScope();
        using FusedOperator.Scope fused = FusedOperator.Enable();
        using var autocast = new Autocast(type);
        Tensor heads = empty([1, 2, 80, 16], type);

        Assert.Equal([isFused, isFused], [FusedAttention.Suits(heads), FusedSwiGlu.Suits(heads)]);
        Assert.Equal(isFused, FusedRotary.Suits(heads.to(float32)));
        Assert.False(WinogradConvolution.Suits(empty(3, 32, 30, 37), empty(32, 32, 3, 3)));
    }

    [Fact]
    public void The_exponential_has_the_stated_error()
    {
        for (float x = -50; x < 50; x += 0.0013f) Assert.Equal(1, VectorExponential.Compute(new Vector<float>(x))[0] / Math.Exp(x), 3e-7);
    }

    // Rounding to the nearest bfloat16 changes a number by at most 1/256.
    private static void AssertRounded(Func<Tensor[], Tensor> fused, Func<Tensor[], Tensor> composed, long[][] shapes)
    {
        using var scope = NewDisposeScope();
        using var generator = new Generator(1);
        Tensor[] inputs = Array.ConvertAll(shapes, shape => randn(shape, generator: generator).to(bfloat16).requires_grad_());
        Tensor[] exact = Array.ConvertAll(inputs, static input => input.detach().to(float64).requires_grad_());
        Tensor expected = composed(exact);
        Tensor gradient = randn(expected.shape, generator: generator).to(bfloat16);
        Tensor[] truths = [expected, .. autograd.grad([expected], exact, [gradient.to(float64)])];

        using var autocast = new Autocast(bfloat16);
        Tensor actual = fused(inputs);
        Tensor[] values = [actual, .. autograd.grad([actual], inputs, [gradient])];

        foreach ((Tensor truth, Tensor value) in truths.Zip(values))
        {
            Assert.Equal(bfloat16, value.dtype);
            Assert.True(value.to(float64).allclose(truth, rtol: 1.0 / 256, atol: 1e-5));
        }
    }

    private static void AssertEqual(Func<Tensor[], Tensor> fused, Func<Tensor[], Tensor> composed, long[][] shapes)
    {
        using var scope = NewDisposeScope();
        using var generator = new Generator(1);
        Tensor[] inputs = Array.ConvertAll(shapes, shape => randn(shape, generator: generator).requires_grad_());
        Tensor expected = composed(Array.ConvertAll(inputs, static input => input.to(float64)));
        Tensor gradient = randn(expected.shape, generator: generator);

        Tensor actual = fused(inputs);
        // A pipeline may run a graph backward twice.
        _ = Differentiate(actual);

        foreach ((Tensor truth, Tensor value) in Differentiate(expected).Zip(Differentiate(actual)))
        {
            Assert.Equal(truth.shape, value.shape);
            Assert.InRange((truth - value).abs().max().ToDouble(), 0, 2e-5 * truth.abs().max().ToDouble());
        }

        using var noGradient = no_grad();
        Assert.True(actual.Equals(fused(inputs)));

        Tensor[] Differentiate(Tensor output) =>
            [output, .. autograd.grad([output], inputs, [gradient.to(output.dtype)], retain_graph: true)];
    }
}
