using Skein.Training.Backends;
using Skein.Training.Strategies.Pipeline;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>Splits a model into pipeline stages when it is attached.</content>
public sealed partial class PipelineParallel
{
    /// <summary>On the first call, splits rank 0's model into stages and frees the layers that belong to other stages.</summary>
    /// <exception cref="ArgumentException">The model cannot be cut into as many chunks as there are.</exception>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (stageRun is not null)
        {
            AttachStage();
            return;
        }

        nn.Module<Tensor, Tensor>[] layers = [.. ModuleTree.LayersOf(model).Select(static entry => entry.Layer)];
        if (chunks > layers.Length)
        {
            throw new ArgumentException(
                $"{Group.WorldSize} stages * {options.Schedule.Chunks} chunks each = {chunks} chunks, but the model has only "
                + $"{layers.Length} layers: use fewer stages or chunks, or a model with more layers");
        }

        // Every rank starts from rank 0's weights, and then keeps only the layers of its stage.
        if (Group.WorldSize > 1) Replicas.Unify(Group, model);
        LayersPerChunk = PartitionLayers(model, layers);
        Device device = model.parameters().First().device;
        backend = TensorBackend.Of(Group, device, TensorCallKind.Send);
        stage = new PipelineStage(model, LayersPerChunk, Group.WorldSize, Group.Rank);

        // Tensor parallelism inside the stage, and then the zero-bubble schedule, replace some of the stage's modules.
        Inner.Layout.ReplaceModules(stage.Module);
        DeferredGradients? deferred = options.Schedule.SplitsBackward ? new DeferredGradients() : null;
        deferred?.ReplaceLinearLayers(stage.Module);
        AttachStage();

        exchange = new BoundaryExchange(backend, chunks, device);
        stageRun = new StageRun(options.Schedule, stage, exchange, times, (Group.Rank, Group.WorldSize))
        {
            Deferred = deferred,
            Accumulation = (halfPrecisionSums, () => Inner.Trained, Inner.NoSync),
            Failures = BackwardFailure.Of(stage.Module),
        };
    }

    /// <summary>Returns the number of layers in each chunk: as the options specify, or else balanced by the layers' costs.</summary>
    private int[] PartitionLayers(nn.Module model, nn.Module<Tensor, Tensor>[] layers)
    {
        if (options.LayersPerChunk is { } requested)
        {
            long sum = requested.Sum(static count => (long)count);
            if (requested.Count != chunks || sum != layers.Length || requested.Any(static count => count < 1))
            {
                throw new ArgumentException(
                    $"the split is {string.Join(" + ", requested)} = {sum} layers in {requested.Count} chunks, but the model has "
                    + $"{layers.Length} layers for {Group.WorldSize} stages * {options.Schedule.Chunks} chunks each = {chunks} chunks");
            }

            return [.. requested];
        }

        using var modes = TrainingModes.Evaluate(model);
        using Tensor? sample = options.Sample?.to(model.parameters().First().device);
        (double[] costs, long[] bytes) = LayerCosts.Estimate(layers, sample, inFlight: Group.WorldSize);
        if (options.Balance == PipelineBalance.Profiled)
        {
            // The first stage of each pipeline measures. All pipelines use the sum, because they must split the model identically.
            double[] localCosts = Group.Rank == 0 ? LayerCosts.Measure(layers, sample!) : new double[layers.Length];
            double[][] costsByRank = Gather(localCosts);
            costs = [.. localCosts.Select((_, layer) => costsByRank.Sum(rankCosts => rankCosts[layer]))];
        }

        // LoRA freezes whole layers, such as embeddings and the head, and a stage must have something to train.
        bool[] trained = [.. layers.Select(ModuleTree.IsTrained)];
        bool needsTrainableLayerPerChunk = Lora.IsApplied(model) && trained.Count(true) >= chunks;
        long limit = (options.StageMemoryBytes ?? long.MaxValue) / options.Schedule.Chunks;
        if (needsTrainableLayerPerChunk) return LayerPartition.Balance(costs, chunks, bytes, limit, trained);
        return LayerPartition.BalanceStages(costs, Group.WorldSize, chunks, bytes, limit, trained);
    }

    /// <summary>Attaches this stage's layers to the inner strategy, and finds the tied parameters that are now trainable.</summary>
    private void AttachStage()
    {
        IReadOnlyList<NamedParameter> parameters = ModelParameters.Of(Stage.Module);
        if (attachedParameters is not null) ModelParameters.CheckSame(attachedParameters, parameters);
        attachedParameters = parameters;
        Inner.Attach(Stage.Module);
        tied.FindLocalCopies(Stage.Parameters, Stage.Module, Inner.Layout.OptimizesPieces ? null : Inner.Layout.GetOptimizedParameters());
    }
}
