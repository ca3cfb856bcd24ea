using Skein.Export.Options;
using Skein.Export.Tests.Modules;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Shrinking;

[Trait("Platform", "x64")]
public sealed class ChannelPrunerTests : ExportTest
{
    [Fact]
    [Trait("Tier", "Full")]
    public void A_pruned_network_equals_the_original_with_those_channels_zeroed()
    {
        using var scope = NewDisposeScope();
        using Lambda pruned = Networks.Residual(), zeroed = Networks.Residual();
        PruningResult result = ChannelPruner.Prune(pruned, 0.5, Noise(2, 3, 8, 8));

        Dictionary<string, Tensor> state = zeroed.state_dict();
        Dictionary<string, string> norms = new() { ["part0.0"] = "part0.1", ["part1.0"] = "part1.1", ["part1.3"] = "part1.4" };
        foreach (PrunedLayer layer in result.Layers)
        {
            string producer = norms.GetValueOrDefault(layer.Weight[..^7], layer.Weight[..^7]);
            long[] removed = [.. Enumerable.Range(0, layer.OriginalChannels).Select(static i => (long)i).Except(layer.KeptChannels)];
            foreach (string name in (string[])["weight", "bias"]) state[$"{producer}.{name}"].detach().index_fill_(0, tensor(removed), 0);
        }

        Assert.Equal(
            ["4x3x3x3", "3x4x3x3", "4x3x3x3", "2x4x1x1", "3x4x3x3", "8x80", "5x8"],
            pruned.parameters().Where(static one => one.dim() > 1).Select(static one => string.Join('x', one.shape)));
        Assert.Empty(result.Notices);
        Tensor input = Noise(5, 3, 8, 8);
        Assert.True(pruned.call(input).allclose(zeroed.call(input), atol: 1e-5));
        OnnxExporter.Export(pruned, OnnxPath, input);
        AssertComputes([input], zeroed.call(input));
    }

    [Fact]
    public void The_channels_with_the_smallest_weights_are_removed()
    {
        using var model = nn.Sequential(nn.Linear(1, 4), nn.ReLU(), nn.Linear(4, 1));
        model.state_dict()["0.weight"].detach().copy_(tensor([0.1f, -3, 0.2f, 2], [4, 1]));
        model.state_dict()["2.weight"].detach().fill_(1);
        Assert.Equal([1, 3], Assert.Single(ChannelPruner.Prune(model, 0.5, Noise(2, 1)).Layers).KeptChannels);
    }

    [Fact]
    public void Depthwise_convolutions_and_gates_shrink_with_their_channels()
    {
        var body = nn.Sequential(nn.Conv2d(3, 8, 1), nn.SiLU(), nn.Conv2d(8, 8, 3, groups: 8));
        var (gate, head) = (nn.Sequential(nn.AdaptiveAvgPool2d(1), nn.Conv2d(8, 8, 1), nn.Sigmoid()), nn.Linear(8, 2));
        using var model = Networks.Seeded(new Lambda(x => Gated(body.call(x)), body, gate, head));
        Assert.Equal(3, ChannelPruner.Prune(model, 0.25, Noise(2, 3, 5, 5)).Layers.Count);
        Assert.Equal([2, 6], head.weight.shape);

        Tensor Gated(Tensor x) => head.call((x * gate.call(x)).mean([2, 3]));
    }

    [Theory]
    [InlineData(false, 36)]
    [InlineData(true, 72)]
    public void A_view_with_a_hard_coded_size_keeps_its_channels(bool isHardCoded, long features)
    {
        var (convolution, head) = (nn.Conv2d(1, 8, 3), nn.Sequential(nn.Linear(72, 6), nn.ReLU(), nn.Linear(6, 2)));
        using var model = Networks.Seeded(new Lambda(
            x => head.call(convolution.call(x).view(isHardCoded ? [-1, 72] : [x.shape[0], -1])), convolution, head));
        PruningResult result = ChannelPruner.Prune(model, 0.5, Noise(2, 1, 5, 5));
        Assert.Equal([3, features], head.state_dict()["0.weight"].shape);
        Assert.Equal(isHardCoded ? ["the channels of 'part0' were not pruned, because they pass through Reshape"] : [], result.Notices);
    }

    [Fact]
    public void Layers_before_a_normalization_over_channels_are_left_alone_and_reported()
    {
        using var model = Networks.Seeded(nn.Sequential(nn.Linear(4, 8), nn.LayerNorm(8), nn.Linear(8, 8), nn.GELU(), nn.Linear(8, 2)));
        PruningResult result = ChannelPruner.Prune(model, 0.5, Noise(2, 3, 4));
        Assert.Equal("2.weight", Assert.Single(result.Layers).Weight);
        Assert.Contains(
            "'0' were not pruned, because they pass through LayerNormalization in 1",
            Assert.Single(result.Notices), StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_module_whose_code_uses_the_width_is_refused_and_unchanged()
    {
        var (up, down) = (nn.Linear(4, 8), nn.Linear(8, 2));
        using var model = Networks.Seeded(new Lambda(x => down.call(up.call(x) / up.weight.shape[0]), up, down));
        Tensor input = Noise(2, 4), expected = model.call(input);
        Assert.Equal(ExportFailure.Mismatch, Assert.Throws<ExportException>(() => ChannelPruner.Prune(model, 0.5, input)).Failure);
        Assert.Equal(expected, model.call(input));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Fine_tuning_recovers_the_outputs_on_other_inputs()
    {
        using var scope = NewDisposeScope();
        Tensor data = Noise(256, 3), unseen = Noise(64, 3), expected = Create().call(unseen);
        Assert.True(ErrorAfter(steps: 200) < ErrorAfter(steps: 0) / 4);

        static nn.Module<Tensor, Tensor> Create() =>
            Networks.Seeded(nn.Sequential(nn.Linear(3, 64), nn.BatchNorm1d(64), nn.ReLU(), nn.Linear(64, 2)));

        float ErrorAfter(int steps)
        {
            using nn.Module<Tensor, Tensor> model = Create();
            // A gradient accumulator that remembers the old shapes must not survive.
            model.call(data).sum().backward();
            ChannelPruner.Prune(model, 0.5, [Noise(2, 3)], new() { FineTuningData = data, FineTuningSteps = steps });
            Assert.False(model.training);
            return nn.functional.mse_loss(model.call(unseen), expected).item<float>();
        }
    }
}
