using System.Diagnostics;
using Skein.Collectives;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Pipeline parallelism: splits a model into stages of consecutive layers, one per rank, and streams micro-batches through them (Huang et
/// al. 2019, "GPipe"; Narayanan et al. 2021). The result equals single-process training for any split.
/// </summary>
/// <remarks>
/// The number of micro-batches is <see cref="Trainer{TBatch}.GradientAccumulation"/>; use at least one per stage to keep all stages busy.
/// The model must be a <see cref="Sequential"/> or an <see cref="ILayeredModel"/>, built in full on every rank.
/// <see cref="Strategy.Attach(nn.Module)"/> frees the parameters of other stages; use <see cref="Strategy.FullParameters"/> to read them
/// afterwards. The inner strategy, such as <see cref="DataParallel"/>, synchronizes a stage with its replicas in other pipelines. Do not
/// use the group for anything else during training. Not thread-safe.
/// <para>The measured <c>BubbleFraction</c> is the share of a step spent waiting, averaged over the stages and excluding warm-up steps.
/// <c>PipelineSimulation</c> predicts it from pass times. Accelerator tensors pass through host memory, unless the job uses NCCL.</para>
/// <para>
/// Without dropout, results are bitwise equal for any split, except for rounding under <c>zero-bubble</c>. Each stage draws its own random
/// numbers, so dropout masks depend on the split. Activations between stages may vary only in their first dimension, in proportion to the
/// batch size. Every stage needs a trainable parameter. Only a batch norm layer's own stage has its running statistics. The measured and
/// simulated bubble fractions are meaningful only with a core for each stage.
/// </para>
/// </remarks>
public sealed partial class PipelineParallel : ModelParallelStrategy
{
    private readonly PipelineOptions options;
    private readonly int chunks;
    private readonly TiedParameters tied;
    private readonly StepTimes times;
    private readonly GradientSums sums = new();
    private PipelineStage? stage;
    private TensorBackend? backend;
    private BoundaryExchange? exchange;
    private StageRun? stageRun;
    private int maxMicroBatches;
    private bool isTiedComplete;
    private IReadOnlyList<NamedParameter>? attached;

    /// <summary>Creates a pipeline over the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    /// <param name="group">The ranks of the pipeline, in stage order.</param>
    /// <param name="options">The options, or null for the defaults.</param>
    /// <param name="inner">
    /// The strategy that synchronizes a stage with its replicas, disposed by this strategy; null for a single pipeline.
    /// </param>
    public PipelineParallel(ProcessGroup group, PipelineOptions? options = null, Strategy? inner = null)
        : base(group, inner)
    {
        this.options = options ?? new PipelineOptions();
        chunks = group.WorldSize * this.options.Schedule.Chunks;
        tied = new TiedParameters(group);
        times = new StepTimes(chunks);
        if (this.options.Balance == PipelineBalance.Profiled && this.options.Sample is null)
        {
            throw new ArgumentException(
                $"{nameof(PipelineOptions.Balance)} is {PipelineBalance.Profiled}, which needs {nameof(PipelineOptions.Sample)}: " +
                "the features of a micro-batch to measure the layers with", nameof(options));
        }
    }

    /// <summary>
    /// The number of consecutive layers in each model chunk, available once a model is attached. Chunks are assigned to pipeline stages
    /// round-robin: chunk c runs on stage c modulo the number of stages.
    /// </summary>
    public IReadOnlyList<int> LayersPerChunk { get; private set; } = [];

    /// <summary>
    /// The measured pipeline bubble: the fraction of a step that a stage is idle, averaged over all stages and steps. It excludes the first
    /// two steps (warm-up) and the latest step, and is NaN until measured. The same on all stages.
    /// </summary>
    public double BubbleFraction => times.BubbleFraction;

    /// <summary>
    /// The pipeline bubble (<see cref="BubbleFraction"/>) predicted by simulating the schedule with the measured mean pass times and no
    /// communication cost; NaN until measured. If all model chunks cost the same, it equals <see cref="PipelineSchedule.BubbleFraction"/>.
    /// </summary>
    public double SimulatedBubbleFraction =>
        PipelineSimulation.Run(options.Schedule, Group.WorldSize, maxMicroBatches, times.Costs).BubbleFraction;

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

        if (Group.WorldSize > 1) Replicas.Unify(Group, model);

        LayersPerChunk = PartitionLayers(model, layers);
        Device device = model.parameters().First().device;
        backend = TensorBackend.Of(Group, device, TensorCallKind.Send);
        stage = new PipelineStage(model, LayersPerChunk, Group.WorldSize, Group.Rank);
        Inner.Layout.ReplaceModules(stage.Module);
        DeferredGradients? deferred = options.Schedule.SplitsBackward ? new DeferredGradients() : null;
        deferred?.ReplaceLinearLayers(stage.Module);
        AttachStage();
        exchange = new BoundaryExchange(backend, chunks, device);
        stageRun = new StageRun(options.Schedule, stage, exchange, times, (Group.Rank, Group.WorldSize))
        {
            Deferred = deferred,
            Accumulation = (sums, () => Inner.Trained, Inner.NoSync),
            Failures = BackwardFailure.Of(stage.Module),
        };
    }

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        TimeSpan before = Inner.CommunicationTime;
        StepOutcome outcome = Inner.Run(new StageStep(this, step));
        CommunicationTime += Inner.CommunicationTime - before;
        return outcome;
    }

    // Other stages' part in them is known only when these are done.
    private protected override bool TryCompleteGradients(IEnumerable<Parameter> parameters) => isTiedComplete || !parameters.Any(tied.Contains);

    private StepOutcome RunSchedule(StepBatch batch, double scale, int passes)
    {
        long start = Stopwatch.GetTimestamp();
        TimeSpan waited = exchange!.WaitTime;
        // Only some stages would see a collective among the replicas, so all assume one.
        passes = Math.Max(passes, batch.HasDummy ? batch.MaxMicroBatches(WorldSize) : batch.MicroBatches);
        maxMicroBatches = Math.Max(maxMicroBatches, passes);
        isTiedComplete = false;
        double loss = stageRun!.Run(batch, scale, passes);
        DenseGradients.Make(Inner.Trained);
        // Before this stage waits for those that are still at their passes.
        Inner.Layout.SendGradients();

        long computed = Stopwatch.GetTimestamp();
        if (!tied.SumsOptimizerGradients) tied.SumGradients(backend!);
        isTiedComplete = true;
        Span<double> shared = stackalloc double[4 + StepTimes.StatisticsLength(chunks)];
        (shared[0], shared[1], shared[2]) = (loss, batch.Weight, batch.StopRequested ? 1 : 0);
        bool computesLoss = Group.Rank == Group.WorldSize - 1;
        shared[3] = computesLoss ? Stage.ClearForeignGradients() : 0;
        times.WriteLocalStatistics(shared[4..]);
        Group.AllReduce(shared);
        if (shared[3] >= 0) throw CreateForeignParameterError(Stage.Parameters[(int)shared[3]].Name);
        times.ReadSummedStatistics(shared[4..], Group.WorldSize);
        TimeSpan idle = exchange.WaitTime - waited + Stopwatch.GetElapsedTime(computed);
        times.EndStep(idle, Stopwatch.GetElapsedTime(start));
        CommunicationTime += idle;
        return new StepOutcome((float)shared[0], shared[2] > 0, (float)shared[1]);
    }

    private static InvalidOperationException CreateForeignParameterError(string name) => new(
        $"the loss uses the parameter '{name}', which is on another pipeline stage: replace a penalty on the weights by the optimizer's "
        + "weight decay, or use DataParallel");

    /// <inheritdoc/>
    protected internal override void Sum(Span<double> values)
    {
        Group.AllReduce(values);
        Inner.Sum(values);
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            exchange?.Free();
            sums.Dispose();
        }

        base.Dispose(disposing);
    }

    private PipelineStage Stage => stage ?? throw new InvalidOperationException("no model is attached; call Attach first");

    private int[] PartitionLayers(nn.Module model, nn.Module<Tensor, Tensor>[] layers)
    {
        if (options.LayersPerChunk is { } requested)
        {
            long sum = requested.Sum(static count => (long)count);
            if (requested.Count != chunks || sum != layers.Length || requested.Any(static count => count < 1))
            {
                throw new ArgumentException(
                    $"the split is {string.Join(" + ", requested)} = {sum} layers in {requested.Count} chunks, but the model has {layers.Length} " +
                    $"layers for {Group.WorldSize} stages * {options.Schedule.Chunks} chunks each = {chunks} chunks");
            }

            return [.. requested];
        }

        using var modes = TrainingModes.Evaluate(model);
        using Tensor? sample = options.Sample?.to(model.parameters().First().device);
        (double[] costs, long[] bytes) = LayerCosts.Estimate(layers, sample, inFlight: Group.WorldSize);
        if (options.Balance == PipelineBalance.Profiled)
        {
            costs = SumOverAllRanks(Group.Rank == 0 ? LayerCosts.Measure(layers, sample!) : new double[layers.Length]);
        }

        // LoRA freezes whole layers, such as embeddings and the head, and a stage must have something to train.
        bool[] trained = [.. layers.Select(ModuleTree.IsTrained)];
        bool needsTrainableLayerPerChunk = Lora.IsApplied(model) && trained.Count(true) >= chunks;
        long limit = (options.StageMemoryBytes ?? long.MaxValue) / options.Schedule.Chunks;
        if (needsTrainableLayerPerChunk) return LayerPartition.Balance(costs, chunks, bytes, limit, trained);
        return LayerPartition.BalanceStages(costs, Group.WorldSize, chunks, bytes, limit, trained);
    }

    private void AttachStage()
    {
        IReadOnlyList<NamedParameter> now = ModelParameters.Of(Stage.Module);
        if (attached is not null) ModelParameters.CheckSame(attached, now);
        attached = now;
        Inner.Attach(Stage.Module);
        tied.FindLocalCopies(Stage.Parameters, Stage.Module, Inner.Layout.OptimizesPieces ? null : Inner.Layout.GetOptimizedParameters());
    }

    // All pipelines have to be cut in the same way.
    private double[] SumOverAllRanks(double[] costs)
    {
        double[][] all = Gather(costs);
        return [.. costs.Select((_, layer) => all.Sum(rank => rank[layer]))];
    }

    /// <summary>The schedule runs the passes; what they leave is then a stage's.</summary>
    private sealed class StageStep(PipelineParallel owner, TrainingStep outer) : PartitionStep(outer)
    {
        internal override StepOutcome Run(double scale, Action<Tensor, bool> backward, int passes) => owner.RunSchedule(
            Batch ?? throw new NotSupportedException(
                "pipeline parallelism schedules the backward passes itself, so it needs a Trainer; a custom training loop is not "
                + "supported"),
            scale,
            passes);

        internal override bool CanAllPartitionsStep(bool local) => base.CanAllPartitionsStep(Agreement.All(owner.Group, local));

        internal override StepOutcome Apply(StepOutcome outcome)
        {
            // Of whatever the inner strategy made of each copy's gradient, so that compression cannot drive the copies apart.
            if (owner.tied.SumsOptimizerGradients) owner.tied.SumGradients(owner.backend!);
            return base.Apply(outcome);
        }
    }
}
