using Skein.Collectives;
using Skein.Training.Strategies;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Batch norm over three ranks with 7, 0 and 1 rows, against LibTorch's batch norm of all rows in float64.</summary>
public sealed class GlobalBatchNormTests
{
    private const int Channels = 4;
    private const double Epsilon = 1e-5, Momentum = 0.1;

    private static readonly long[] Rows = [7, 0, 1];

    // The deviation is 1. LibTorch's own float32 kernel is off by about 1e-7 times the mean.
    [Theory]
    [InlineData(0, ScalarType.Float32, false, 1e-5)]
    [InlineData(1e4, ScalarType.Float32, false, 1e-5)]
    [InlineData(0, ScalarType.Float32, true, 1e-5)]
    [InlineData(1e4, ScalarType.Float32, true, 1e-5)]
    [InlineData(10, ScalarType.BFloat16, false, 1e-2)]
    [InlineData(300, ScalarType.Float16, false, 1e-3)]
    public async Task Results_and_gradients_equal_one_process_in_float64(double mean, ScalarType type, bool penalizes, double tolerance)
    {
        using Tensor input = Models.Seeded(1, () => (randn(Rows.Sum(), Channels, 5) + mean).to(type));
        using Tensor target = Models.Seeded(2, () => randn(input.shape).to(type));
        double[][] truth = Differentiate(input.to(float64), target.to(float64), penalizes, static (layer, rows) =>
            nn.functional.batch_norm(rows, layer.RunningMean, layer.RunningVariance, layer.Weight, layer.Bias, true, Momentum, Epsilon));

        double[][][] ranks = await RankThreads.Run(Rows.Length, group =>
        {
            using var norm = new GlobalBatchNorm(group);
            return Differentiate(
                GetLocalRows(input, group), GetLocalRows(target, group), penalizes, (layer, rows) => norm.Normalize(layer, rows, true));
        });

        double[][] actual =
        [
            [.. ranks.SelectMany(static rank => rank[0])],
            [.. ranks.SelectMany(static rank => rank[1])],
            [.. Enumerable.Range(0, Channels).Select(channel => ranks.Sum(rank => rank[2][channel]))],
            ranks[1][3],
            ranks[1][4],
        ];
        Assert.All(truth.Zip(actual), pair =>
        {
            double maxError = tolerance * pair.First.Max(Math.Abs);
            Assert.Equal(pair.First, pair.Second, (a, b) => Math.Abs(a - b) <= maxError);
        });
    }

    [Fact]
    public async Task Each_pass_makes_one_all_reduce() => await RankThreads.Run(Rows.Length, static group =>
    {
        using DisposeScope scope = NewDisposeScope();
        int allReduces = 0;
        using var norm = new GlobalBatchNorm(group) { ReportWait = _ => allReduces++ };
        Tensor output = norm.Normalize(CreateLayer(float32), ones(Rows[group.Rank], Channels, requires_grad: true), isTraining: true);
        Assert.Equal(1, allReduces);
        output.sum().backward();
        Assert.Equal(2, allReduces);
        return true;
    });

    [Fact]
    public async Task A_large_constant_is_normalized_to_the_bias() => await RankThreads.Run(Rows.Length, static group =>
    {
        using DisposeScope scope = NewDisposeScope();
        using var norm = new GlobalBatchNorm(group);
        Tensor constants = logspace(5, 8, Channels).view(1, Channels, 1).expand(Rows[group.Rank], Channels, 3);
        Assert.All(Read(norm.Normalize(CreateLayer(float32), constants, isTraining: true)), static value => Assert.Equal(1, value, 1e-3));
        return true;
    });

    private static Tensor GetLocalRows(Tensor all, ProcessGroup group) => all.narrow(0, Rows[..group.Rank].Sum(), Rows[group.Rank]);

    private static BatchNormValues CreateLayer(ScalarType type) => new(
        linspace(0.5, 2, Channels, type).requires_grad_(), ones(Channels, type).requires_grad_(), zeros(Channels, type),
        ones(Channels, type), tensor(0L), Epsilon, Momentum);

    /// <summary>Returns the output, the gradients of the input and the weight, and the running mean and variance.</summary>
    private static double[][] Differentiate(Tensor rows, Tensor target, bool penalizes, Func<BatchNormValues, Tensor, Tensor> normalize)
    {
        using DisposeScope scope = NewDisposeScope();
        BatchNormValues layer = CreateLayer(rows.dtype == float64 ? float64 : float32);
        Tensor input = rows.clone().requires_grad_();
        Tensor output = normalize(layer, input);
        Tensor loss = (output * target).sum();
        if (penalizes) loss = autograd.grad([loss], [input], retain_graph: true, create_graph: true)[0].square().sum();
        loss.backward();
        return [Read(output), Read(input.grad!), Read(layer.Weight!.grad!), Read(layer.RunningMean!), Read(layer.RunningVariance!)];
    }

    private static double[] Read(Tensor values) => values.numel() == 0 ? [] : values.detach().to(float64).data<double>().ToArray();
}
