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

    /// <summary>Whether the running pass exchanges nothing, because some rank does not run it.</summary>
    public bool IsAlone { get; set; }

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
        bool isDummy = !isAlone && PassCollectives.Join() == PassRole.Dummy;
        long channels = input.shape[1];
        long[] dimensions = [0, .. Enumerable.Range(2, (int)input.dim() - 2).Select(static dimension => (long)dimension)];
        long[] shape = [1, channels, .. Enumerable.Repeat(1L, (int)input.dim() - 2)];
        Tensor input32 = input.to(float32);
        Tensor localCount = full(1, (float)(input.numel() / channels), device: input.device);
        Tensor sums = SumUnlessAlone(ZeroIfDummy(cat([input32.sum(dimensions), localCount])));                                 // [channels + 1]
        Tensor count = sums[channels].detach().clamp_min(1);
        Tensor mean = sums.narrow(0, 0, channels) / count;
        // A single value has no variance, so the running statistics stand in, as in BatchNormHooks. The host need not wait for the count.
        Tensor hasVariance = count.gt(1);
        if (layer.RunningMean is not null) mean = where(hasVariance, mean, layer.RunningMean.to(float32));
        // From the mean, and not from the sum of squares, whose digits it would take.
        Tensor centred = ZeroIfDummy(input32 - mean.view(shape));
        Tensor variance = SumUnlessAlone(centred.square().sum(dimensions)) / count;
        if (layer.RunningVariance is not null) variance = where(hasVariance, variance, layer.RunningVariance.to(float32));
        if (isTraining && layer.RunningMean is not null) UpdateRunningStatistics(layer, mean, variance, count);
        Tensor output = centred * (variance + layer.Epsilon).rsqrt().view(shape);
        if (layer.Weight is not null) output = output * layer.Weight.to(float32).view(shape);
        if (layer.Bias is not null) output = output + layer.Bias.to(float32).view(shape);
        return output.to(input.dtype).MoveToOuterDisposeScope();

        // Multiplied, not replaced, so that a dummy pass still reaches the collectives of the backward pass.
        Tensor ZeroIfDummy(Tensor values) => isDummy ? values * 0 : values;

        Tensor SumUnlessAlone(Tensor part) => isAlone ? part : Sum(part);
    }

    public void Dispose() => collectives.Dispose();

    // Without a variance, the given statistics are the running ones, which therefore stay.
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

    /// <summary>Adds up over the ranks, in the backward pass too, since every rank's loss depends on every rank's part.</summary>
    private sealed class SumOverRanks : autograd.SingleTensorFunction<SumOverRanks>
    {
        public override string Name => nameof(SumOverRanks);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            ctx.save_data(nameof(GlobalBatchNorm), vars[1]);
            return ((GlobalBatchNorm)vars[1]).collectives.AllReduce((Tensor)vars[0]);
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            var norm = (GlobalBatchNorm)ctx.get_data(nameof(GlobalBatchNorm));
            if (norm.IsAlone) return [grad_output, null!];
            Tensor? sum = null;
            // Through the function again, so that a gradient penalty can differentiate this pass.
            norm.Failure.Run(() => sum = is_grad_enabled() ? norm.Sum(grad_output) : norm.collectives.AllReduce(grad_output));
            // After an error anything of its shape will do.
            return [sum ?? grad_output, null!];
        }
    }
}
