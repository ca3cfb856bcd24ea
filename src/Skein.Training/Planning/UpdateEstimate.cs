using Skein.Training.Backends;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Optimizers;

namespace Skein.Training.Planning;

/// <summary>A rank's seconds of computation, its seconds of communication that no pass hides, and the bytes that it sends.</summary>
internal readonly record struct UpdateCost(double Computing = 0, double Waiting = 0, double BytesSent = 0)
{
    public static UpdateCost operator +(UpdateCost first, UpdateCost second) =>
        new(first.Computing + second.Computing, first.Waiting + second.Waiting, first.BytesSent + second.BytesSent);

    public static UpdateCost operator *(double times, UpdateCost cost) =>
        new(times * cost.Computing, times * cost.Waiting, times * cost.BytesSent);
}

/// <summary>Estimates what a step costs one stage beside its passes: the reduction of its gradients, and the optimizer's update.</summary>
/// <param name="profile">The model.</param>
/// <param name="collectives">The ranks' communication.</param>
/// <param name="plan">How they share the model.</param>
/// <param name="layers">The stage's layers.</param>
/// <param name="overlaps">Whether communication runs beside the computation.</param>
internal sealed class UpdateEstimate(
    ModelProfile profile, CollectiveCosts collectives, ParallelPlan plan, LayerShare[] layers, bool overlaps)
{
    // A pipeline's loss, wish to stop and measured times; elsewhere two numbers.
    private const double ScalarBytes = 16;

    private readonly double elements = ModelProfile.Elements(layers.Select(static share => share.Layer), plan.Tensor);

    private double Bytes => sizeof(float) * elements;

    private UpdateCost Copy => new(Computing: Bytes * profile.CopySeconds);

    private IEnumerable<ParameterProfile> Parameters =>
        layers.SelectMany(static share => share.Layer.Parameters).DistinctBy(static parameter => parameter.Id);

    public UpdateCost Estimate()
    {
        UpdateCost accumulation = (plan.MicroBatches - 1) * Copy;
        UpdateCost optimizer = new(Computing: elements / (plan.Zero is null ? 1 : plan.Data) * profile.OptimizerSeconds);
        UpdateCost pipeline = Call(CollectiveKind.AllReduce, MeshShape.Pipeline, ScalarBytes);
        return accumulation + optimizer + pipeline + EstimateDataAxis() + EstimateTensorAxis() + EstimateOrthogonalization();
    }

    private UpdateCost EstimateDataAxis()
    {
        if (plan.Data == 1) return default;
        if (plan.Zero is not { } zero) return Copy + HideInBackward(Call(CollectiveKind.AllReduce, MeshShape.Data, Bytes));

        UpdateCost reduction = Copy + CallForEachLayer(CollectiveKind.ReduceScatter, Bytes);
        double gathered = Bytes + (zero == ZeroStage.Parameters ? layers.Sum(static share => share.Layer.FrozenBytes) : 0);
        UpdateCost gathering = Copy + CallForEachLayer(CollectiveKind.AllGather, gathered);
        UpdateCost loss = Call(CollectiveKind.AllReduce, MeshShape.Data, ScalarBytes);
        int reductions = plan.ReducesInEveryPass ? plan.MicroBatches : 1;
        if (zero != ZeroStage.Parameters) return loss + (reductions * HideInBackward(reduction)) + gathering;
        // The simulation of a pipeline has the gathering in its passes.
        if (plan.Schedule is not null) return loss + reduction + Copy;

        // Parameters are gathered for the forward pass and, but for the last layer's, again for the backward pass.
        LayerShare last = layers.Last(static layer => layer.Layer.Parameters.Count > 0);
        UpdateCost again = CallForEachLayer(CollectiveKind.AllGather, gathered - last.GradientBytes - last.Layer.FrozenBytes);
        UpdateCost forward = Hide(gathering, static layer => layer.Forward);
        return plan.ReducesInEveryPass
            ? loss + (plan.MicroBatches * (forward + HideInBackward(again + reduction)))
            : loss + (plan.MicroBatches * (forward + again)) + reduction;
    }

    private UpdateCost EstimateTensorAxis()
    {
        double whole = Parameters.Where(static parameter => !parameter.IsDivided).Sum(static parameter => parameter.Elements);
        UpdateCost gradients = Call(CollectiveKind.AllReduce, MeshShape.Tensor, sizeof(float) * whole);
        return gradients + Call(CollectiveKind.AllReduce, MeshShape.Tensor, ScalarBytes);
    }

    private UpdateCost EstimateOrthogonalization()
    {
        // Tensor parallelism cannot run Muon.
        if (profile.OrthogonalizationSeconds == 0 || plan.Tensor > 1) return default;
        MatrixShape[] shapes = [.. Parameters.Select(static parameter => parameter.Matrix).OfType<MatrixShape>()];
        UpdateCost repeated = new(Computing: shapes.Sum(static shape => (double)shape.Cost) * profile.OrthogonalizationSeconds);
        if (plan.Data == 1) return repeated;

        UpdateCost divided = default;
        MatrixStack[] stacks = MatrixStack.Group(shapes, plan.Data, isBatched: false);
        foreach (OwnedStack[] round in OwnedStack.Schedule(stacks, Math.Min(plan.Data, shapes.Length))) divided += EstimateRound(round);
        // Replicas time both ways, and keep the faster one.
        return plan.Zero is null && repeated.Computing < divided.Computing + divided.Waiting ? repeated : divided;
    }

    private UpdateCost EstimateRound(OwnedStack[] round)
    {
        ILookup<int, MatrixStack> byOwner = round.ToLookup(static owned => owned.Owner, static owned => owned.Stack);
        double maxWork = byOwner.Max(static owned => owned.Sum(static stack => (double)stack.Cost));
        UpdateCost work = new(Computing: maxWork * profile.OrthogonalizationSeconds);
        long[] bytes = [.. byOwner.Select(static owned => sizeof(float) * owned.Sum(static stack => stack.Length))];
        if (plan.Zero is null) return work + Call(CollectiveKind.AllGather, MeshShape.Data, bytes.Sum());

        // An owner receives the other ranks' pieces, and returns them.
        return work + (2 * Call(CollectiveKind.SendReceive, MeshShape.Data, bytes.Max() * (1 - (1.0 / plan.Data))));
    }

    // The other axes of a mesh complete the gradients only after the pass.
    private UpdateCost HideInBackward(UpdateCost cost) =>
        plan.Mesh.WorldSize == plan.Data ? Hide(cost, static layer => layer.Backward) : cost;

    /// <summary>
    /// Sends each layer's part of a transfer once the backward pass has left that layer, and keeps the wait after the first layer. A
    /// forward pass, whose layers wait for their parts, is the same in reverse.
    /// </summary>
    private UpdateCost Hide(UpdateCost cost, Func<LayerShare, double> seconds)
    {
        if (!overlaps) return cost;
        double secondsPerByte = cost.Waiting / layers.Sum(static layer => layer.GradientBytes);
        double backlog = 0;
        foreach (LayerShare layer in Enumerable.Reverse(layers))
        {
            backlog = Math.Max(0, backlog - seconds(layer)) + (secondsPerByte * layer.GradientBytes);
        }

        return cost with { Waiting = backlog };
    }

    // ZeRO's collectives run one after another, so each waits for the network's latency. The buckets of data parallelism wait together.
    private UpdateCost CallForEachLayer(CollectiveKind kind, double bytes)
    {
        int calls = Math.Max(1, layers.Count(static share => share.Layer.Parameters.Count > 0));
        return calls * Call(kind, MeshShape.Data, bytes / calls);
    }

    private UpdateCost Call(CollectiveKind kind, string axis, double bytes)
    {
        CollectiveCosts costs = collectives.Along(plan.Mesh, axis);
        int ranks = plan.Mesh[axis];
        return new(0, costs.Seconds(kind, ranks, bytes), CollectiveVolume.BytesSent(kind, ranks, bytes, costs.SharedMemory));
    }
}
