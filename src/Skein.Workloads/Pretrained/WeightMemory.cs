using Skein.Training;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Sharded;

namespace Skein.Workloads.Pretrained;

/// <summary>Estimates the bytes that a worker needs for the weights, gradients and optimizer state of its layers.</summary>
internal sealed class WeightMemory(LayerWeights[] layers, MemoryUse use)
{
    // Large blocks are returned to the system at once, so a large model loses no more than this.
    private const double MaxFragmentation = 512 << 20;

    private readonly int replicas = use.Mesh[MeshShape.Data];
    private readonly double trained = layers.Sum(static layer => layer.Trained);
    private readonly double updated = layers.Sum(static layer => layer.Trained + layer.Adapters);
    private readonly double recast = layers.Sum(static layer => layer.Recast);
    private readonly double frozenBytes = layers.Sum(static layer => layer.FrozenBytes);
    private readonly double orthogonalized = use.UsesMuon ? layers.Sum(static layer => layer.Hidden + layer.Adapters) : 0;

    private double OptimizerBytes => sizeof(float) * ((use.OptimizerStates * updated) - orthogonalized);

    // About half of a transformer's hidden weights have one shape, and Muon needs four tensors of a stack's size.
    private double StackBytes => use.IsOnGpu ? 4 * sizeof(float) * Math.Min(orthogonalized / 2 / replicas, MatrixStack.MaxElements) : 0;

    /// <summary>Returns the peak, given that of the activations.</summary>
    public double EstimatePeak(double activations)
    {
        // A whole model keeps its RoundedWeights for the whole fit.
        bool keepsCopies = use is { IsOnGpu: true, AutocastType: ScalarType.BFloat16, Zero: 0 } && use.Mesh.WorldSize == replicas;
        double kept = keepsCopies ? sizeof(ushort) * trained : 0;
        activations += sizeof(ushort) * CountCastWeights(keepsCopies);
        bool hasCopy = use is { SavesCheckpoints: true, IsOnGpu: false };
        int weightCopies = use.KeepsBest ? 2 : 1;
        double checkpoint = hasCopy ? ((sizeof(float) * updated * weightCopies) + OptimizerBytes) / replicas : 0;
        double best = use is { KeepsBest: true, IsOnGpu: false } ? sizeof(float) * updated / (use.Zero == 0 ? 1 : replicas) : 0;
        return checkpoint + best + kept + (use.Zero == 0 ? EstimateReplica(activations) : EstimateShard(activations));
    }

    // Autocast's copies of the weights stay until the backward pass, unless ZeRO 3 frees them with their layer.
    private double CountCastWeights(bool keepsCopies)
    {
        if (!use.IsMixed) return 0;
        if (use.Zero == 3) return layers.Max(static layer => layer.Trained + layer.Recast);
        if (use.RecomputesActivations) return 0;
        return keepsCopies ? recast : trained + recast;
    }

    private double CountTrainedBytes(LayerWeights layer) =>
        ((use.IsBFloat16 ? sizeof(ushort) : sizeof(float)) * layer.Trained) + (sizeof(float) * layer.Adapters);

    private double EstimateReplica(double activations)
    {
        double gradients = layers.Sum(CountTrainedBytes);
        // Half-precision weights have float32 master weights, with gradients of their own.
        double masters = use.IsBFloat16 ? sizeof(float) * trained : 0;
        double buckets = replicas > 1 ? sizeof(float) * updated : 0;
        // The heap seldom fits a gradient into the blocks that activations have left.
        double fragmentation = use.IsOnGpu ? 0 : Math.Min(Math.Min(activations, gradients), MaxFragmentation);
        double lasting = frozenBytes + gradients + masters + buckets + OptimizerBytes + fragmentation;
        // Replicas gather all of Muon's updates before they apply any.
        double updates = StackBytes + (replicas > 1 ? sizeof(float) * orthogonalized : 0);
        // The gradients of a single pass grow as its activations are freed.
        if (use.MicroBatches == 1) return lasting + Math.Max(activations, gradients + masters + updates);
        double freshGradient = layers.Max(CountTrainedBytes);
        return lasting + gradients + masters + Math.Max(activations + freshGradient, updates);
    }

    private double EstimateShard(double activations)
    {
        double trainedBytes = layers.Sum(CountTrainedBytes);
        bool sharesValues = use is { Zero: < 3, IsBFloat16: false };
        double shards = (frozenBytes + OptimizerBytes + (sizeof(float) * updated * (sharesValues ? 1 : 2))) / replicas;
        if (use is { IsOnGpu: true, OffloadsOptimizer: true }) shards = 0;

        // One layer runs while the next is gathered.
        double gathered = layers.Select(layer => layer.FrozenBytes + CountTrainedBytes(layer)).OrderDescending().Take(2).Sum();
        double values = use.Zero == 3 ? gathered : frozenBytes + trainedBytes;
        bool keepsGradients = use.Zero == 1 || use.Mesh.WorldSize > replicas;
        double gradients = keepsGradients ? trainedBytes : layers.Max(CountTrainedBytes);
        double reducing = GradientReducer.CountBufferBytes(layers.Max(static one => one.Trained + one.Adapters), replicas, use.IsOnGpu);
        double updates = use is { IsOnGpu: true, OffloadsOptimizer: false } ? StackBytes + (sizeof(float) * orthogonalized / replicas) : 0;
        return shards + values + gradients + reducing + Math.Max(activations, updates);
    }
}
