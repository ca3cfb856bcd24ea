using Skein.Training.Backends;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Replication;

/// <summary>
/// Collectives inside a model or a loss. Every rank's loss may depend on every rank's input, so the backward pass sums the gradients over
/// the ranks. The strategy's weighted mean of the parameters' gradients is then the gradient of the weighted mean of the losses.
/// </summary>
internal static class DifferentiableCollectives
{
    [ThreadStatic]
    private static int awaited;

    /// <summary>
    /// Whether this thread's backward pass has collectives ahead of it. Gradient buckets must wait for them: ranks may complete a bucket at
    /// different points of the pass, and would then call the collectives in different orders.
    /// </summary>
    public static bool AwaitsBackward => awaited > 0;

    /// <summary>Announces a collective that the next backward pass may reach.</summary>
    public static void HoldBuckets() => awaited++;

    /// <summary>Records that the backward pass has reached an announced collective.</summary>
    public static void ReleaseBuckets() => awaited = Math.Max(0, awaited - 1);

    /// <summary>Forgets the collectives that no backward pass has reached.</summary>
    public static void EndStep() => awaited = 0;

    /// <summary>Returns whether autograd records the operations on a tensor.</summary>
    public static bool IsInGraph(Tensor tensor) => tensor.requires_grad && is_grad_enabled();

    /// <summary>Returns the reduction over the ranks, to which a dummy pass contributes nothing. Collective.</summary>
    public static Tensor Reduce(ProcessGroup group, Tensor tensor, ReduceOperation operation, PassRole role)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor row = tensor.unsqueeze(0);
        Tensor reduced = operation switch
        {
            ReduceOperation.Sum => Total(),
            ReduceOperation.Average => Total() / group.WorldSize,
            ReduceOperation.Min => All().amin(0),
            ReduceOperation.Max => All().amax(0),
            ReduceOperation.Product => All().prod(0),
            _ => throw new ArgumentOutOfRangeException(nameof(operation), operation, "there is no such operation"),
        };
        return reduced.MoveToOuterDisposeScope();

        Tensor Total() => Sum(group, role == PassRole.Dummy ? row * 0 : row).squeeze(0);

        Tensor All() => GatherRows(group, row, role, out _);
    }

    /// <summary>Concatenates the ranks' rows, except those of dummy passes. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="rows">This rank's.</param>
    /// <param name="role">This rank's part in the pass.</param>
    /// <param name="first">The index of this rank's first row. A dummy pass gets 0, so that labels made from it are in range.</param>
    public static Tensor GatherRows(ProcessGroup group, Tensor rows, PassRole role, out long first)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor own = role == PassRole.Dummy ? rows.narrow(0, 0, 0) : rows;
        long[] counts = UnevenRows.Count(group, own);
        first = role == PassRole.Dummy ? 0 : counts[..group.Rank].Sum();
        return GatherRows(group, own, counts).MoveToOuterDisposeScope();
    }

    /// <summary>Concatenates the ranks' rows, given every rank's number of rows. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="rows">This rank's.</param>
    /// <param name="counts">Every rank's number of rows.</param>
    public static Tensor GatherRows(ProcessGroup group, Tensor rows, long[] counts)
    {
        if (!IsInGraph(rows)) return UnevenRows.Gather(group, rows, counts);

        // As a sum of tensors that are zero outside a rank's own rows, the gather needs no backward function of its own.
        using DisposeScope scope = NewDisposeScope();
        Tensor placed = cat([Zeros(counts[..group.Rank].Sum()), rows, Zeros(counts[(group.Rank + 1)..].Sum())]);
        return Sum(group, placed).MoveToOuterDisposeScope();

        Tensor Zeros(long count) => zeros([count, .. rows.shape[1..]], rows.dtype, rows.device);
    }

    /// <summary>Reduces a tensor's memory, unseen by autograd. Collective.</summary>
    public static void ReduceInPlace(ProcessGroup group, Tensor tensor, ReduceOperation operation) =>
        Replicas.Overwrite(tensor, piece => new HostBackend(group).Run(TensorCall.AllReduce(piece, operation)));

    /// <summary>Sums a gradient over the ranks inside a backward pass whose result is weighted only afterwards. Collective.</summary>
    /// <param name="gradient">This rank's gradient.</param>
    /// <param name="weight">The factor that this rank's gradients are going to get, and that the result therefore lacks.</param>
    /// <param name="sum">The all-reduce.</param>
    public static Tensor SumGradient(Tensor gradient, double weight, Func<Tensor, Tensor> sum)
    {
        if (weight == 1) return sum(gradient);
        using Tensor weighted = gradient * weight;
        Tensor total = sum(weighted);
        return weight > 0 ? total.div_(weight) : total;
    }

    /// <summary>Sums a gradient over a group, so that a gradient penalty can differentiate the sum. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="gradient">This rank's gradient.</param>
    /// <param name="readWeight">Returns the factor that this rank's parameters' gradients are going to get; null for 1.</param>
    public static Tensor AllReduceGradient(ProcessGroup group, Tensor gradient, Func<double>? readWeight) =>
        SumGradient(gradient, readWeight?.Invoke() ?? 1, part => Sum(group, part, readWeight));

    private static Tensor Sum(ProcessGroup group, Tensor part, Func<double>? readWeight = null)
    {
        Tensor sum = SumOverRanks.apply(part, new Summation(group, readWeight));
        if (sum.requires_grad) HoldBuckets();
        return sum;
    }

    private sealed record Summation(ProcessGroup Group, Func<double>? ReadWeight);

    private sealed class SumOverRanks : autograd.SingleTensorFunction<SumOverRanks>
    {
        public override string Name => nameof(SumOverRanks);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            ctx.save_data(nameof(Summation), vars[1]);
            Tensor sum = ((Tensor)vars[0]).clone();
            ReduceInPlace(((Summation)vars[1]).Group, sum, ReduceOperation.Sum);
            return sum;
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            ReleaseBuckets();
            try
            {
                (ProcessGroup group, Func<double>? readWeight) = (Summation)ctx.get_data(nameof(Summation));
                return [AllReduceGradient(group, grad_output, readWeight), null!];
            }
            catch (Exception error)
            {
                return [BackwardFailure.Abort(error), null!];
            }
        }
    }
}
