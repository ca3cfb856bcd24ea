using System.Numerics.Tensors;

namespace Skein.ParameterServer.Shards;

/// <summary>
/// An optimizer step under bounded-staleness or asynchronous consistency. It accumulates a global batch from whichever pushes come first,
/// so the learning rate, momentum, sample weights and clipping mean the same as in one process (softsync: Zhang et al. 2016,
/// "Staleness-aware async-SGD for distributed deep learning"). Not thread-safe.
/// </summary>
/// <remarks>
/// A worker that pulls during a step usually contributes to the next one, and that delay makes momentum unstable. So pulls get a preview:
/// the dense parameters after a step with the mean gradient so far.
/// <para>The preview takes three more buffers of the shard's size. Embedding rows have no preview.</para>
/// </remarks>
internal sealed class AsynchronousStep(ShardModel model, ShardGradients gradients, int pushesPerStep) : IDisposable
{
    private readonly List<SparseGradient> rows = [];
    private StagedPush? sum;
    private PushClipping clipping = PushClipping.None;
    private int pushes;
    private double weight;
    private double rateSum;

    public int PushesPerStep => pushesPerStep;

    /// <summary>Adds a push, which the caller releases, and previews or completes the step.</summary>
    public void Add(StagedPush push)
    {
        sum ??= gradients.RentEmpty();
        pushes++;
        rateSum += push.Header.LearningRate;
        if ((float)push.Header.Weight > 0) Accumulate(push);
        if (pushes < pushesPerStep) Preview();
        else Complete();
    }

    /// <summary>Steps the optimizer with the pushes so far, if there are any.</summary>
    public void Complete()
    {
        if (sum is null) return;
        gradients.MergeRows(rows, sum);
        gradients.Divide(sum, (float)weight);
        Clip(sum);
        model.Apply(sum, rateSum / pushes);
        Reset();
    }

    public void Dispose() => Reset();

    private void Accumulate(StagedPush push)
    {
        weight += push.Header.Weight;
        gradients.AddDense(push, sum!);
        rows.AddRange(push.Sparse);
        clipping = push.Clipping with
        {
            SquaredNorm = clipping.SquaredNorm + push.Clipping.SquaredNorm,
            ShardSquaredNorm = clipping.ShardSquaredNorm + push.Clipping.ShardSquaredNorm,
        };
    }

    private void Preview()
    {
        StagedPush mean = gradients.RentMean(sum!, (float)weight);
        if (clipping.LimitsNorm) gradients.MergeRows(rows, mean);
        foreach (SparseGradient merged in mean.Sparse) TensorPrimitives.Divide(merged.Rows, (float)weight, merged.Rows);
        Clip(mean);
        model.Preview(mean, rateSum / pushes);
        mean.Release();
    }

    private void Clip(StagedPush gradient)
    {
        gradients.Clamp(gradient, (float)clipping.MaxValue);
        if (!clipping.LimitsNorm) return;
        // Shards group the pushes differently and cannot wait for each other, so each assumes the share that it has of the pushes' norms.
        double share = clipping.ShardSquaredNorm > 0 ? clipping.ShardSquaredNorm / clipping.SquaredNorm : 1;
        double squaredNorm = gradients.SumSquares(gradient) / share;
        gradients.Scale(gradient, clipping.ComputeScale(squaredNorm));
    }

    private void Reset()
    {
        sum?.Release();
        sum = null;
        rows.Clear();
        clipping = PushClipping.None;
        pushes = 0;
        weight = 0;
        rateSum = 0;
    }
}
