using System.Collections.Concurrent;
using TorchSharp;
using static Skein.Export.Tests.Modules.ExportTest;
using static TorchSharp.torch;
using F = TorchSharp.torch.nn.functional;
using Index = TorchSharp.torch.TensorIndex;

namespace Skein.Export.Tests.Modules;

/// <summary>Small modules that together use the operator table. Each has an input shape, with -1 for its dynamic axes.</summary>
internal static class OperatorCases
{
    // A case always has the same parameters, so the tests of all runtimes share one export.
    private static readonly ConcurrentDictionary<string, Lazy<byte[]>> Files = [];

    private static readonly long[] Sequence = [-1, -1, 8], Signal = [-1, 4, -1], Image = [-1, 4, -1, -1], Rows = [-1, 8];

    public static IReadOnlyDictionary<string, (long[] Shape, Func<nn.Module<Tensor, Tensor>> Create)> All { get; } =
        new Dictionary<string, (long[], Func<nn.Module<Tensor, Tensor>>)>
        {
            ["unary"] = Of(Sequence, x => Joined(x.abs(), -x, x.exp(), x.sin(), x.cos(), x.atan(), x.tanh(), x.erf(), x.erfc(), x.square(),
                x.expm1(), x.exp2(), x.asinh(), x.sinh(), x.cosh(), x.sign(), x.floor(), x.ceil(), x.round(), x.trunc(), x.frac())),
            ["positive"] = Of(Rows, x => (x.abs() + 1) is var p
                ? Joined(p.log(), p.log2(), p.log10(), p.log1p(), p.sqrt(), p.rsqrt(), p.reciprocal(), p.pow(1.5), p.pow(x.tanh()),
                    x.sigmoid().logit(0.1))
                : x),
            ["binary"] = Of(Rows, x => x.flip(1).cos() is var y
                ? Joined(
                    x + y, x.add(y, 2), 1 - x, x * y, x / 3, 2 / (y + 2), maximum(x, y), minimum(x, y), x.lerp(y, y), x.addcmul(y, y, 2),
                    x.atan2(y), x.hypot(y), x.logaddexp(y), x.clamp(-1, 0.5), x.clamp_min(0), x.clamp_max(0), x.clamp(y - 1, y))
                : x),
            ["integers"] = Of(Rows, x => (x * 9).to(int64) is var n
                ? Joined(n % 4, n.fmod(4), n.div(4, RoundingMode.floor), n.div(4, RoundingMode.trunc), n / 4, n & tensor(6L), n * 0.5,
                    n.eq(1), n.gt(0.5))
                : x),
            ["logic"] = Of(Rows, x => Joined(
                where(x > 0, x, x * 2), (x > 0) & (x < 1), (x <= 0) | (x >= 1), x.gt(0).logical_not(), x.ne(0).logical_xor(x > 1),
                x.masked_fill(x < 0, 3), x.log().isnan(), x.log().isfinite(), x.log().nan_to_num(1), (x > 1).any(1), (x > -1).all(1),
                x.gt(0).sum(1))),
            ["activations"] = Of(Rows, x => Joined(
                F.relu(x), F.relu6(x * 5), F.gelu(x), F.silu(x), F.mish(x), F.elu(x, 0.5), F.selu(x), F.celu(x, 2), F.leaky_relu(x, 0.1),
                F.hardtanh(x), F.hardsigmoid(x), F.hardswish(x), F.softplus(x, 2, 1), F.logsigmoid(x), F.softsign(x), F.tanhshrink(x),
                F.softshrink(x), F.hardshrink(x), F.threshold(x, 0.1, 2), F.glu(x), F.softmax(x, 1), F.log_softmax(x, 1), F.softmin(x, 1))),
            ["reductions"] = Of(Sequence, x => Joined(
                x.sum(), x.sum(1), x.mean(), x.mean([1, 2], true), x.tanh().prod(2), x.amax([1]), x.amin([-1]), x.max(), x.max(1).values,
                x.min(2).indexes, x.argmax(), x.argmin(1), x.logsumexp(1), x.cumsum(1), x.var(), x.std(1), x.var(2, false, true),
                x.std_mean(1).mean, x.norm(), x.norm(1, true, 1), linalg.vector_norm(x, 3, [2]), F.normalize(x, dim: 2),
                x.count_nonzero([1]))),
            ["distances"] = Of(Rows, x => Joined(F.cosine_similarity(x, x.cos()), F.pairwise_distance(x, x.cos()), cdist(x, x.cos()))),
            ["sorting"] = Of(Sequence, x =>
                Joined(x.topk(3).values, x.topk(2, largest: false).indexes, x.sort(1).Values, x.argsort(2, true))),
            ["views"] = Of(Sequence, x => Joined(
                x.view(x.shape[0] * x.shape[1], 2, 4), x.reshape(x.shape[0], x.shape[1], 4, 2).transpose(1, 3), x.permute(2, 0, 1),
                x.flatten(0, 1),
                x.unflatten(2, 2, 4), x.unsqueeze(1).squeeze(1), x.movedim([0], [2]), x[.., -1], x[.., 1..^1],
                x[.., .., Index.Slice(1, null, 3)],
                x.narrow(1, -2, 2), x[.., ..1].expand(-1, x.shape[1], -1), x.unfold(1, 2, 2), x.diagonal(1, 1, 2), x.mT, x.view_as(x))),
            ["splits"] = Of(Sequence, x => Joined(
                [.. x.chunk(3, 2), .. x.chunk(2, 1), .. x.split(3, 2), .. x.split([1, x.shape[1] - 1], 1), x.unbind(2)[5],
                    x.tensor_split(3, 2)[1]])),
            ["joins"] = Of(Sequence, x => Joined(
                cat([x, x.cos()], 1), stack([x, x.cos()], -1), hstack([x, x]), vstack([x, x]), x.repeat(2, 1, 1, 2), x.tile([2]),
                x.repeat_interleave(2, 1), x.flip(0, 1), x.roll(2, 1), x.tril(), x.triu(1), meshgrid([x[0, 0], x[0, .., 0]], "xy")[0])),
            ["sizes"] = Of(Sequence, x => Joined(
                x / x.shape[1], x * Math.Sqrt(x.shape[1]), x / (double)(x.shape[1] - 1), x[.., ..(int)(x.shape[1] / 2)],
                zeros(x.shape[0] + x.shape[1]) + x.sum(),
                F.pad(x, [0, 0, 0, (4 - (x.shape[1] % 4)) % 4]), x * tensor(x.shape[1]))),
            ["factories"] = Of(Sequence, x => Joined(
                x + arange(x.shape[1]).unsqueeze(1), arange(1, x.shape[1], 0.5), ones(x.shape[0], 2), full([x.shape[1]], 2.5),
                eye(x.shape[1]),
                zeros_like(x), ones_like(x), full_like(x, 3), linspace(-1, 1, x.shape[1]), x.new_zeros([2, x.shape[0]]),
                x * tensor(new float[8]))),
            ["reads"] = Of(Sequence, x => x.argmax(2) is var ids
                ? Joined(x.gather(2, ids.unsqueeze(2)), x.index_select(2, ids[0]), F.one_hot(ids, 8), x.take_along_dim(ids.unsqueeze(2), 2),
                    x[Index.Tensor(arange(x.shape[0])), Index.Colon, Index.Tensor(ids[.., 0])],
                    x[Index.Colon, Index.Tensor(ids % 2), Index.Tensor(ids)],
                    x[Index.Tensor(x > 0)], x.masked_select(x < 0), (x > 1).nonzero(), x.bucketize(tensor(new[] { -1f, 0, 1 })))
                : x),
            ["scatters"] = Of(Rows, x => x.argmax(1, true) is var ids
                ? Joined(x.scatter(1, ids, x.cos()), x.scatter_add(1, ids, x), x.index_add(1, tensor(new[] { 1L, 1 }), x[.., ..2], 2),
                    x.index_fill(1, tensor(new[] { 3L }), 7))
                : x),
            ["diagonals"] = Of(Rows, x => Joined(x.diag(1), x[0].diag(), x.diag_embed(), x.cumprod(1), x.aminmax(1).min, x.xlogy(x.exp()))),
            ["folding"] = Of([-1, 4, 6, 6], x => Joined(
                F.fold(F.unfold(x, 2, stride: 2), 6, 2, stride: 2), F.adaptive_avg_pool2d(x, [2, 3]),
                F.avg_pool2d(x, 3, 2, 1, ceil_mode: true),
                F.max_pool2d_with_indices(x, [2, 2]) is var (values, indices) ? F.max_unpool2d(values, indices, [2, 2]) : x)),
            ["other layers"] = Layers(Image, () =>
            [
                nn.ZeroPad2d(1), nn.ReflectionPad2d(1), nn.ReplicationPad2d(1), nn.ChannelShuffle(2), nn.RReLU(), nn.ReLU(true),
                nn.Softmax2d(),
                nn.Conv2d(4, 4, 3, padding: 1, padding_mode: PaddingModes.Circular), nn.AlphaDropout(), nn.Hardswish(true), nn.SiLU(true),
                nn.BatchNorm2d(4, affine: false), nn.InstanceNorm2d(4), nn.AdaptiveMaxPool2d([1, 1]), nn.Flatten(), nn.LogSigmoid(),
            ]),
            ["float64"] = Of(Rows, x =>
                x.to(float64) is var d ? Joined(d.matmul(d.t()).softmax(1), d.tanh().mean([1]), d.exp().sqrt()) : x),
            ["writes into views"] = Of(Sequence, WriteIntoViews),
            ["products"] = Of(Sequence, x => Joined(
                x.matmul(x.transpose(1, 2)), x.bmm(x.mT), x[0].mm(x[0].t()), einsum("bti,bsi->bts", x, x.cos()), x[0].mv(x[0, 0]),
                x[0, 0].outer(x[0, 0]),
                x.baddbmm(x.mT, x.bmm(x.mT), 0.5f, 2), tensordot(x, x, [2], [2]))),
            ["attention"] = Of(Sequence, x => Joined(
                F.scaled_dot_product_attention(x, x.cos(), x), F.scaled_dot_product_attention(x, x, x, is_casual: true),
                F.scaled_dot_product_attention(x, x, x, ones(x.shape[1], x.shape[1], dtype: @bool).tril(-1)))),
            ["padding"] = Of(Image, x => Joined(
                F.pad(x, [1, 2, 0, 1], value: 3), F.pad(x, [1, 0, 1, 1], PaddingModes.Reflect),
                F.pad(x, [2, 0, 1, 1], PaddingModes.Replicate),
                F.pad(x, [1, 1, 0, 1], PaddingModes.Circular))),
            ["resampling"] = Of(Image, x => Joined(
                F.interpolate(x, scale_factor: [2, 2]), F.interpolate(x, [5, 9]),
                F.interpolate(x, [x.shape[2] + 1, 3], mode: InterpolationMode.Bilinear, align_corners: false),
                F.interpolate(x, scale_factor: [1.5, 2], mode: InterpolationMode.Bilinear, align_corners: true),
                F.interpolate(x, [6, 7], mode: InterpolationMode.Bicubic, align_corners: false),
                F.pixel_unshuffle(F.pixel_shuffle(x, 2), 2), F.unfold(x, 2, padding: 1),
                F.grid_sample(x, x[.., ..2].permute(0, 2, 3, 1).tanh(), align_corners: false))),
            ["pooling 1d"] = Of(Signal, x =>
                Joined(F.max_pool1d(x, 2), F.avg_pool1d(x, 3, 2, 1), F.adaptive_avg_pool1d(x, 3), F.adaptive_max_pool1d(x, 1))),
            ["pooling 2d"] = Of(Image, x => Joined(
                F.max_pool2d(x, 2, 2, 1, ceil_mode: true), F.avg_pool2d(x, 3, 3, 1, ceil_mode: true),
                F.max_pool2d(x, 3, 2, 1), F.max_pool2d(x, 2, ceil_mode: true), F.max_pool2d_with_indices(x, [2, 2]).indices,
                F.avg_pool2d(x, 2),
                F.avg_pool2d(x, 3, 2, 1, count_include_pad: false), F.adaptive_avg_pool2d(x, [3, 2]), F.adaptive_max_pool2d(x, [2, 3]),
                F.lp_pool2d(x, 2, 2))),
            ["ceil_mode at a fixed size"] = Layers([-1, 2, 7, 7], () =>
                [nn.MaxPool2d(2, 2, 1, 1, true), nn.AvgPool2d(3, 3, 1, true), nn.Flatten(), nn.Linear(8, 3)]),
            ["convolutions 1d"] = Layers(Signal, () =>
                [nn.Conv1d(4, 6, 3, stride: 2, padding: 2), nn.BatchNorm1d(6), nn.PReLU(6), nn.ConvTranspose1d(6, 2, 3, 2)]),
            ["convolutions 2d"] = Layers(Image, () =>
            [
                nn.Conv2d(4, 8, 3, padding: 2, dilation: 2, groups: 2), nn.GroupNorm(2, 8), nn.Conv2d(8, 8, 2, Padding.Same),
                nn.InstanceNorm2d(8, affine: true),
                nn.ConvTranspose2d(8, 4, 3, 2, 1, 1, groups: 2), nn.Dropout2d(), nn.LocalResponseNorm(2), nn.Upsample(scale_factor: [2, 2]),
            ]),
            ["convolutions 3d"] = Layers([-1, 2, 4, 4, 4], () =>
                [nn.Conv3d(2, 3, 3, padding: 1), nn.BatchNorm3d(3), nn.MaxPool3d(2), nn.Flatten(), nn.Linear(24, 2)]),
            ["linear"] = Layers(Sequence, () =>
                [nn.Linear(8, 6), nn.LayerNorm(6), nn.Dropout(), nn.Linear(6, 3, false), nn.LayerNorm(3, elementwise_affine: false)]),
            ["bilinear"] = With(Rows, () => nn.Bilinear(8, 8, 3), (m, x) => m.call(x, x.cos())),
            ["embedding"] = With(Sequence, () => nn.Embedding(8, 3), (m, x) => m.call(x.argmax(2))),
            ["embedding bag"] = With(Sequence, () => nn.EmbeddingBag(8, 3, padding_index: 2), (m, x) => m.call(x.argmax(2))),
            ["lstm"] = With(Sequence, () => nn.LSTM(8, 5, 2, batchFirst: true, bidirectional: true), (m, x) =>
                m.call(x) is var (y, h, c) ? Joined(y, h, c) : x),
            ["gru"] = With(Sequence, () => nn.GRU(8, 5, 2, dropout: 0.5, bidirectional: true), (m, x) =>
                m.call(x) is var (y, h) ? Joined(y, h) : x),
            ["rnn"] = With(Sequence, () => nn.RNN(8, 5, 2, bias: false, batchFirst: true), (m, x) => m.call(x).Item1),
            ["rnn relu"] = With(Sequence, () => nn.RNN(8, 5, 1, nn.NonLinearities.ReLU, bidirectional: true), (m, x) => m.call(x).Item2),
            ["lstm cell"] = With(Rows, () => nn.LSTMCell(8, 5), (m, x) => m.call(x, m.call(x, (x[.., ..5], x[.., 3..]))).Item1),
            ["gru cell"] = With(Rows, () => nn.GRUCell(8, 5), (m, x) => m.call(x, m.call(x, x[.., ..5]))),
            ["multi-head attention"] = With(Sequence, () => nn.MultiheadAttention(8, 2), (m, x) =>
                m.call(x, cat([x, x]), cat([x, x]).cos()) is var (y, w) ? Joined(y, w) : x),
            ["transformer encoder"] = With(Sequence, () => nn.TransformerEncoder(nn.TransformerEncoderLayer(8, 2, 16), 2), (m, x) =>
                m.call(x, full([x.shape[0], x.shape[0]], double.NegativeInfinity, float32).triu(1), null)),
            ["transformer"] = With(Sequence, () => nn.Transformer(8, 2, 1, 1, 16), (m, x) => m.call(x, cat([x, x.cos()]))),
        };

    /// <summary>Returns an input whose dynamic axes have the given size, plus their position.</summary>
    public static Tensor Input(string name, long size) => Noise([.. All[name].Shape.Select((one, axis) => one < 0 ? size + axis : one)]);

    /// <summary>Exports a case, and returns its module in evaluation mode.</summary>
    public static nn.Module<Tensor, Tensor> Export(string name, string path)
    {
        nn.Module<Tensor, Tensor> module = All[name].Create();
        using var noGradients = no_grad();
        // TorchSharp leaves the parameters of some normalization layers uninitialized.
        var random = new Generator(1);
        foreach (Tensor parameter in module.parameters()) parameter.copy_(randn(parameter.shape, generator: random) * 0.3);
        // With a maximum, a difference at any size up to it refuses the export instead of narrowing its range.
        DynamicAxis[] axes =
            [.. All[name].Shape.Index().Where(axis => axis.Item < 0).Select(axis => new DynamicAxis(0, axis.Index, $"d{axis.Index}", 24))];
        File.WriteAllBytes(path, Files.GetOrAdd(name, new Lazy<byte[]>(ExportFile)).Value);
        module.eval();
        return module;

        byte[] ExportFile()
        {
            OnnxExporter.Export(module, path, [Input(name, 7)], new() { DynamicAxes = axes });
            return File.ReadAllBytes(path);
        }
    }

    private static Tensor Joined(params Tensor[] results) => cat([.. results.Select(result => result.flatten().to(float32))]);

    private static (long[], Func<nn.Module<Tensor, Tensor>>) Of(long[] shape, Func<Tensor, Tensor> function) =>
        (shape, () => new Lambda(function));

    private static (long[], Func<nn.Module<Tensor, Tensor>>) Layers(long[] shape, Func<nn.Module<Tensor, Tensor>[]> layers) =>
        (shape, () => nn.Sequential(layers()));

    private static (long[], Func<nn.Module<Tensor, Tensor>>) With<T>(long[] shape, Func<T> create, Func<T, Tensor, Tensor> function)
        where T : nn.Module => (shape, () => create() is var module ? new Lambda(x => function(module, x), module) : null!);

    private static Tensor WriteIntoViews(Tensor x)
    {
        Tensor y = x.tanh(), earlier = y.transpose(1, 2), copy = y[.., .., ..4].reshape(-1);
        y[.., 0].mul_(0);
        y[.., .., 2..4] = x[.., .., ..2];
        y.view(-1, 8)[.., 7].fill_(5);
        y[Index.Tensor(y < -0.5)] = tensor(9f);
        y.index_put_(tensor(1f), Index.Colon, Index.Colon, Index.Tensor(tensor(new[] { 5L })));
        copy.add_(1);
        return Joined(y.relu_(), earlier, copy);
    }
}
