using System.Diagnostics;
using Skein.Training.Backends;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Pipeline;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Pipeline parallelism: splits a model into stages of consecutive layers, one per rank, and streams micro-batches through them (Huang et
/// al. 2019, "GPipe"; Narayanan et al. 2021). The result equals single-process training for any split.
/// </summary>
/// <remarks>
/// A step has four parts, like that of a <c>torch.distributed.pipelining</c> schedule:
/// <list type="number">
/// <item>Each stage runs its forward and backward passes in the order of the <see cref="PipelineSchedule"/>.</item>
/// <item>Stages that share a tied parameter sum its gradients.</item>
/// <item>An all-reduce gives the last stage's loss to all stages.</item>
/// <item>The inner strategy averages each stage's gradients over its data-parallel replicas, and runs the optimizer.</item>
/// </list>
/// The number of micro-batches is <see cref="Trainer{TBatch}.GradientAccumulation"/>; use at least one per stage to keep all stages busy.
/// The model must be a <see cref="Sequential"/> or an <see cref="ILayeredModel"/>, built in full on every rank.
/// <see cref="Strategy.Attach(nn.Module)"/> frees the parameters of other stages; use <see cref="Strategy.FullParameters"/> to read them
/// afterwards. The inner strategy, such as <see cref="DataParallel"/>, synchronizes a stage with its replicas in other pipelines. Do not
/// use the group for anything else during training. Not thread-safe.
/// <para>The measured <c>BubbleFraction</c> is the fraction of a step spent waiting, averaged over the stages and excluding warm-up steps.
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
    // The number of chunks in the whole pipeline. A chunk is a run of consecutive layers; a stage has one, or several if interleaved.
    private readonly int chunks;
    private readonly TiedParameters tied;
    private readonly StepTimes times;
    private readonly GradientSums halfPrecisionSums = new();
    private PipelineStage? stage;
    private TensorBackend? backend;
    private BoundaryExchange? exchange;
    private StageRun? stageRun;
    private int maxMicroBatches;
    private bool areTiedGradientsComplete;
    private IReadOnlyList<NamedParameter>? attachedParameters;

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

    private PipelineStage Stage => stage ?? throw new InvalidOperationException("no model is attached; call Attach first");

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        // The inner strategy drives the step, and calls RunSchedule through StageStep in place of an ordinary backward pass.
        TimeSpan before = Inner.CommunicationTime;
        StepOutcome outcome = Inner.Run(new StageStep(this, step));
        CommunicationTime += Inner.CommunicationTime - before;
        return outcome;
    }

    /// <summary>Runs this stage's passes, completes the tied gradients, and returns the outcome of the whole pipeline.</summary>
    private StepOutcome RunSchedule(StepBatch batch, double scale, int passes)
    {
        long start = Stopwatch.GetTimestamp();
        TimeSpan earlierWaitTime = exchange!.WaitTime;

        areTiedGradientsComplete = false;
        double loss = RunPasses(batch, scale, passes);
        long passesEnd = Stopwatch.GetTimestamp();
        // An inner strategy that shards the gradients needs the tied ones summed now. Otherwise StageStep.Apply sums them later.
        if (!tied.SumsOptimizerGradients) tied.SumGradients(backend!);
        areTiedGradientsComplete = true;
        StepOutcome outcome = AllReduceOutcome(loss, batch);

        // The bubble is the time spent waiting for neighbouring stages, plus the time after this stage's last pass.
        TimeSpan idle = exchange.WaitTime - earlierWaitTime + Stopwatch.GetElapsedTime(passesEnd);
        times.EndStep(idle, Stopwatch.GetElapsedTime(start));
        CommunicationTime += idle;
        return outcome;
    }

    /// <summary>Runs the forward and backward passes of all micro-batches. Returns the loss on the last stage, and 0 elsewhere.</summary>
    private double RunPasses(StepBatch batch, double scale, int passes)
    {
        // A layer may call a collective among the replicas, which only its own stage would notice. So every stage assumes one, and pads the
        // step with dummy micro-batches until all replicas run equally many.
        passes = Math.Max(passes, batch.HasDummy ? batch.MaxMicroBatches(WorldSize) : batch.MicroBatches);
        maxMicroBatches = Math.Max(maxMicroBatches, passes);
        double loss = stageRun!.Run(batch, scale, passes);
        DenseGradients.Make(Inner.Trained);
        // The replicas can start to average the gradients while this stage waits for stages that are still computing.
        Inner.Layout.SendGradients();
        return loss;
    }

    /// <summary>Sums the step's loss, weight, stop requests and timing statistics over the stages, in one all-reduce.</summary>
    /// <exception cref="InvalidOperationException">The loss has used a parameter of another stage.</exception>
    private StepOutcome AllReduceOutcome(double loss, StepBatch batch)
    {
        const int Loss = 0, Weight = 1, StopRequests = 2, ForeignParameter = 3, FirstStatistic = 4;
        Span<double> totals = stackalloc double[FirstStatistic + StepTimes.StatisticsLength(chunks)];
        totals[Loss] = loss;
        totals[Weight] = batch.Weight;
        totals[StopRequests] = batch.StopRequested ? 1 : 0;
        // Only the last stage computes the loss, which must not use a "foreign" parameter: one of another stage. ClearForeignGradients
        // discards the gradients that such a use leaves, and returns the index of the first parameter that had one, or -1.
        bool isLastStage = Group.Rank == Group.WorldSize - 1;
        totals[ForeignParameter] = isLastStage ? Stage.ClearForeignGradients() : 0;
        times.WriteLocalStatistics(totals[FirstStatistic..]);

        Group.AllReduce(totals);

        if (totals[ForeignParameter] >= 0) throw CreateForeignParameterError(Stage.Parameters[(int)totals[ForeignParameter]].Name);
        times.ReadSummedStatistics(totals[FirstStatistic..], Group.WorldSize);
        return new StepOutcome((float)totals[Loss], Stop: totals[StopRequests] > 0, (float)totals[Weight]);
    }

    // A tied parameter's gradient is incomplete until the other stages have finished their passes and added their parts.
    private protected override bool TryCompleteGradients(IEnumerable<Parameter> parameters) =>
        areTiedGradientsComplete || !parameters.Any(tied.Contains);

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
            halfPrecisionSums.Dispose();
        }

        base.Dispose(disposing);
    }

    private static InvalidOperationException CreateForeignParameterError(string name) => new(
        $"the loss uses the parameter '{name}', which is on another pipeline stage: replace a penalty on the weights by the optimizer's "
        + "weight decay, or use DataParallel");

    /// <summary>
    /// The training step as the inner strategy sees it: the passes are those of the schedule, and the model is one stage.
    /// </summary>
    private sealed class StageStep(PipelineParallel owner, TrainingStep outer) : PartitionStep(outer)
    {
        internal override StepOutcome Run(double scale, Action<Tensor, bool> backward, int passes)
        {
            StepBatch batch = Batch ?? throw new NotSupportedException(
                "pipeline parallelism schedules the backward passes itself, so it needs a Trainer; a custom training loop is not "
                + "supported");
            return owner.RunSchedule(batch, scale, passes);
        }

        internal override bool CanAllPartitionsStep(bool local) => base.CanAllPartitionsStep(ValueCollectives.AllTrue(owner.Group, local));

        internal override StepOutcome Apply(StepOutcome outcome)
        {
            // Tied gradients are summed after the inner strategy has averaged them, so that compression cannot drive the copies apart.
            if (owner.tied.SumsOptimizerGradients) owner.tied.SumGradients(owner.backend!);
            return base.Apply(outcome);
        }
    }
}
