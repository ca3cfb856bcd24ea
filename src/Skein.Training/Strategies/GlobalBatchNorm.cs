using System.Diagnostics;
using Skein.Collectives;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The parameters, buffers and settings of a batch norm layer.</summary>
internal readonly record struct BatchNormValues(
    Tensor? Weight, Tensor? Bias, Tensor? RunningMean, Tensor? RunningVariance, Tensor? Batches, double Epsilon, double? Momentum);

/// <summary>The computation of <see cref="SyncBatchNorm"/>: batch norm with statistics over all ranks. Not thread-safe.</summary>
internal sealed class GlobalBatchNorm(ProcessGroup group) : IBatchNormalizer, IDisposable
{
    private readonly TensorCollectives collectives = new(group);

    public BackwardFailure Failure { get; } = new();

    /// <summary>Whether the running pass must use only local statistics, because some rank does not run that pass.</summary>
    public bool IsAlone { get; set; }

    /// <summary>Receives the duration of each all-reduce; or null.</summary>
    public Action<TimeSpan>? ReportWait { get; init; }

    public Tensor Normalize(BatchNorm norm, Tensor input) => Normalize(
        new BatchNormValues(norm.weight, norm.bias, norm.running_mean, norm.running_var, norm.num_batches_tracked, norm.eps, norm.momentum),
        input,
        norm.training);

    /// <summary>Normalizes this rank's rows, of which there may be none. Collective, unless it uses the running statistics.</summary>
    public Tensor Normalize(BatchNormValues layer, Tensor input, bool isTraining)
    {
        Failure.ThrowIfAny();
        if (!isTraining && layer.RunningMean is not null)
        {
            return nn.functional.batch_norm(
                input, layer.RunningMean, layer.RunningVariance, layer.Weight, layer.Bias, false, 0, layer.Epsilon);
        }

        using DisposeScope scope = NewDisposeScope();
        bool isAlone = IsAlone || collectives.WorldSize == 1;
        // A rank without samples runs a dummy micro-batch, only to take part in the collectives. Its rows must not count.
        bool isDummy = !isAlone && PassCollectives.Join() == PassRole.Dummy;

        long channels = input.shape[1];   // input: [rows, channels, ...]
        long[] reducedDims = [0, .. Enumerable.Range(2, (int)input.dim() - 2).Select(static dimension => (long)dimension)];
        long[] channelShape = [1, channels, .. Enumerable.Repeat(1L, (int)input.dim() - 2)];
        Tensor input32 = input.to(float32);

        // The first all-reduce gives the mean: it sums each channel, and the number of values per channel.
        Tensor localCount = full(1, (float)(input.numel() / channels), device: input.device);           // [1]
        Tensor sums = SumUnlessAlone(ZeroIfDummy(cat([input32.sum(reducedDims), localCount])));         // [channels + 1]
        Tensor count = sums[channels].detach().clamp_min(1);
        Tensor mean = sums.narrow(0, 0, channels) / count;                                              // [channels]
        // A single value has no variance, so the running statistics stand in. With where(), the host need not wait for the count.
        Tensor hasVariance = count.gt(1);
        if (layer.RunningMean is not null) mean = where(hasVariance, mean, layer.RunningMean.to(float32));

        // The second all-reduce gives the variance. It uses centred values, because E[x²] − E[x]² would lose digits.
        Tensor centred = ZeroIfDummy(input32 - mean.view(channelShape));
        Tensor variance = SumUnlessAlone(centred.square().sum(reducedDims)) / count;                    // [channels]
        if (layer.RunningVariance is not null) variance = where(hasVariance, variance, layer.RunningVariance.to(float32));
        if (isTraining && layer.RunningMean is not null) UpdateRunningStatistics(layer, mean, variance, count);

        Tensor output = centred * (variance + layer.Epsilon).rsqrt().view(channelShape);
        if (layer.Weight is not null) output = output * layer.Weight.to(float32).view(channelShape);
        if (layer.Bias is not null) output = output + layer.Bias.to(float32).view(channelShape);
        return output.to(input.dtype).MoveToOuterDisposeScope();

        // The values are multiplied by 0, not replaced, so that a dummy pass still reaches the collectives of the backward pass.
        Tensor ZeroIfDummy(Tensor values) => isDummy ? values * 0 : values;

        Tensor SumUnlessAlone(Tensor part) => isAlone ? part : Sum(part);
    }

    public void Dispose() => collectives.Dispose();

    // For a single value, the given statistics are the running ones, which therefore do not change.
    private static void UpdateRunningStatistics(BatchNormValues layer, Tensor mean, Tensor variance, Tensor count)
    {
        using var noGradient = no_grad();
        layer.Batches!.add_(count.gt(1).to(layer.Batches.dtype));
        double momentum = layer.Momentum ?? 1.0 / Math.Max(1, layer.Batches.to(int64).item<long>());
        Tensor unbiased = variance * (count / (count - 1).clamp_min(1));
        layer.RunningMean!.mul_(1 - momentum).add_(mean.to(layer.RunningMean.dtype), alpha: momentum);
        layer.RunningVariance!.mul_(1 - momentum).add_(unbiased.to(layer.RunningVariance.dtype), alpha: momentum);
    }

    private Tensor Sum(Tensor part) => SumOverRanks.apply(part, this);

    private Tensor AllReduce(Tensor part)
    {
        long start = Stopwatch.GetTimestamp();
        Tensor sum = collectives.AllReduce(part);
        ReportWait?.Invoke(Stopwatch.GetElapsedTime(start));
        return sum;
    }

    /// <summary>
    /// A differentiable all-reduce. The gradient is all-reduced too, since every rank's loss depends on every rank's input.
    /// </summary>
    private sealed class SumOverRanks : autograd.SingleTensorFunction<SumOverRanks>
    {
        public override string Name => nameof(SumOverRanks);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            ctx.save_data(nameof(GlobalBatchNorm), vars[1]);
            return ((GlobalBatchNorm)vars[1]).AllReduce((Tensor)vars[0]);
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            var norm = (GlobalBatchNorm)ctx.get_data(nameof(GlobalBatchNorm));
            if (norm.IsAlone) return [grad_output, null!];
            Tensor? sum = null;
            // With create_graph, the sum must be differentiable itself, as a gradient penalty needs.
            norm.Failure.Run(() => sum = is_grad_enabled() ? norm.Sum(grad_output) : norm.AllReduce(grad_output));
            // After an error, which Failure throws later, any tensor of the right shape will do.
            return [sum ?? grad_output, null!];
        }
    }
}
