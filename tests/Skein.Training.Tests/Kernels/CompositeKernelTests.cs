using System.Runtime.InteropServices;
using Skein.TestKit;
using Skein.Training.Kernels;
using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Dropout and attention in C#, against LibTorch's own operators.</summary>
[Collection(nameof(RunsAlone))]
[Trait("Kind", "Native")]
public sealed class CompositeKernelTests
{
    private readonly OneDnnMatmul.Switch oneDnn = ProductWatchTests.CreateSwitch();

    [Theory]
    [InlineData(ScalarType.Float32, 0.1)]
    [InlineData(ScalarType.Float32, 0.9)]
    [InlineData(ScalarType.BFloat16, 0.3)]
    [InlineData(ScalarType.Float64, 0.3)]
    public void Dropout_drops_independently_at_its_rate_and_scales_the_rest(ScalarType type, double rate)
    {
        using var scope = NewDisposeScope();
        using IDisposable? kernels = CompositeKernels.Register(null);
        random.manual_seed(1);
        Tensor input = ones(499, 501, type).t().requires_grad_();

        Tensor output = nn.functional.dropout(input, rate);
        output.sum().backward();

        Tensor dropped = output.eq(0).t().flatten().to(float64);
        Tensor again = nn.functional.dropout(input, rate).eq(0).t().flatten().to(float64);
        Assert.Equal(rate, dropped.mean().ToDouble(), 0.004);
        Assert.Equal(rate * rate, (dropped * again).mean().ToDouble(), 0.004);
        long[] distances = [1, 8, 501, 1024];
        Assert.All(distances, distance => Assert.Equal(rate * rate, (dropped * dropped.roll(distance)).mean().ToDouble(), 0.004));
        Assert.True(output.eq(0).logical_or(output.eq(tensor(1 / (1 - rate), type))).all().item<bool>());
        Assert.True(input.grad!.eq(output).all().item<bool>());
    }

    [Fact]
    public void A_mask_follows_the_generator_on_any_number_of_threads_and_ends_with_the_kernels()
    {
        using var scope = NewDisposeScope();
        float[] native = Draw(threads: 1);

        using (CompositeKernels.Register(null))
        {
            Assert.Equal(Draw(threads: 1), Draw(threads: 3));
            Assert.NotEqual(native, Draw(threads: 1));
        }

        Assert.Equal(native, Draw(threads: 1));

        static float[] Draw(int threads)
        {
            using IntraOpThreads.Limit limit = IntraOpThreads.Use(threads);
            random.manual_seed(5);
            return [.. nn.functional.dropout(ones(40_001), 0.5).data<float>()];
        }
    }

    [Fact]
    public void Dropout_keeps_its_edge_cases()
    {
        using var scope = NewDisposeScope();
        using IDisposable? kernels = CompositeKernels.Register(null);

        Assert.Equal(5, nn.functional.dropout(ones(5), 0.5, training: false).sum().ToDouble());
        Assert.Equal(5, nn.functional.dropout(ones(5), 0).sum().ToDouble());
        Assert.Equal([0f, 0f], nn.functional.dropout(ones(2), 1).data<float>().ToArray());
        Assert.Equal([0, 3], nn.functional.dropout(ones(0, 3), 0.5).shape);
        Assert.Contains(nn.functional.dropout(tensor(1f), 0.5).ToDouble(), (double[])[0, 2]);
    }

    [Theory]
    [InlineData("causal", 7)]
    [InlineData("causal", 96)]
    [InlineData("causal", 260)]
    [InlineData("none", 9)]
    [InlineData("bool", 9)]
    [InlineData("bool", 260)]
    [InlineData("float", 9)]
    [InlineData("3-d", 9)]
    public void Attention_has_the_values_gradients_and_layout_of_LibTorchs(string masking, int tokens)
    {
        using var scope = NewDisposeScope();
        random.manual_seed(2);
        Tensor input = randn(2, tokens, 6, 8).requires_grad_();
        Tensor weights = randn(2, 2, tokens, 8);
        Tensor? mask = masking switch
        {
            // Its first row hides every key.
            "bool" => ones(tokens, tokens, ScalarType.Bool).tril(-1),
            "float" => randn(2, 1, 1, tokens),
            "3-d" => randn(2, tokens, tokens),
            _ => null,
        };
        Tensor[] expected = Attend();
        using IDisposable? kernels = CompositeKernels.Register(oneDnn);
        Tensor[] withMkl = Attend();
        using OneDnnMatmul.Scope on = oneDnn.TurnOn();

        Tensor[] withOneDnn = Attend();

        Assert.Equal(0, MeasureDifference(expected, withMkl));
        Assert.InRange(MeasureDifference(expected, withOneDnn), 0, 1e-5);
        Assert.Equal(tokens <= 256 && masking != "3-d", MeasureDifference(expected, withOneDnn) > 0);
        Assert.Equal(expected[0].stride(), withOneDnn[0].stride());

        Tensor[] Attend()
        {
            Tensor[] parts = input.transpose(1, 2).chunk(3, 1);
            Tensor output = nn.functional.scaled_dot_product_attention(parts[0], parts[1], parts[2], mask, is_casual: masking == "causal");
            return [output, autograd.grad([(output * weights).sum()], [input])[0]];
        }
    }

    [Theory]
    [InlineData("dropout of integers")]
    [InlineData("widths")]
    [InlineData("types")]
    [InlineData("integer mask")]
    [InlineData("size of the mask")]
    public void A_mistake_throws_LibTorchs_own_error(string mistake)
    {
        using var scope = NewDisposeScope();
        Tensor heads = ones(1, 2, 5, 8).requires_grad_();
        Func<object> run = mistake switch
        {
            "dropout of integers" => static () => nn.functional.dropout(ones(4, int64), 0.5),
            "widths" => () => nn.functional.scaled_dot_product_attention(heads, ones(1, 2, 5, 4), heads),
            "types" => () => nn.functional.scaled_dot_product_attention(heads, heads.to(float64), heads),
            "integer mask" => () => nn.functional.scaled_dot_product_attention(heads, heads, heads, ones(5, 5, int64)),
            _ => () => nn.functional.scaled_dot_product_attention(heads, heads, heads, ones(5, 3)),
        };
        string expected = ReadError(run);
        using IDisposable? kernels = CompositeKernels.Register(oneDnn);
        using OneDnnMatmul.Scope on = oneDnn.TurnOn();

        Assert.Equal(expected, ReadError(run));
        Assert.True(nn.functional.scaled_dot_product_attention(heads, heads, heads, p: 0.5).requires_grad);
    }

    [Fact]
    public void A_mask_that_does_not_fit_into_memory_throws()
    {
        using var scope = NewDisposeScope();
        using IDisposable? kernels = CompositeKernels.Register(null);
        Tensor huge = ones(1).expand(1L << 56);

        Assert.Contains("memory", ReadError(() => nn.functional.dropout(huge, 0.5)), StringComparison.Ordinal);
    }

    // The lines after the first have the native stack.
    private static string ReadError(Func<object> run) => Assert.Throws<ExternalException>(run).Message.Split('\n')[0];

    private static double MeasureDifference(Tensor[] expected, Tensor[] actual) =>
        expected.Zip(actual, static (a, b) => (a - b).abs().max().ToDouble()).Aggregate(Math.Max);
}
