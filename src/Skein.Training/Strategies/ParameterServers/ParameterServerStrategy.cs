using Skein.ParameterServer;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Placement;
using Skein.ParameterServer.Staleness;
using Skein.Training.Data;
using Skein.Training.Strategies;
using Skein.Training.Strategies.ParameterServers;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Parameter-server training: servers hold the parameters and update them with the gradients that workers push (Li et al. 2014, "Scaling
/// distributed machine learning with the parameter server"). With bulk-synchronous consistency the result equals
/// <see cref="DataParallel"/>. With bounded staleness (Ho et al. 2013) or asynchronous consistency, workers do not wait for stragglers, and
/// the servers accumulate each global batch from whichever pushes come first.
/// </summary>
/// <remarks>
/// In each step, a worker computes its gradients, pushes them to the servers, and pulls the updated parameters. Each server holds one shard
/// of the parameters, and a <em>coordinator</em> tracks the job's processes. The consistency is <c>bsp</c> (bulk-synchronous), <c>ssp</c>
/// (bounded staleness) or <c>async</c>.
/// <para>
/// The optimizer runs on the servers. The <see cref="Trainer"/>'s optimizer must match it (see <see cref="JobOptimizer"/>) and supplies the
/// learning rate. Disposing leaves the job cleanly, unless a fit or another call failed or was cancelled, in which case this worker counts
/// as failed. Not thread-safe.
/// </para>
/// <para><b>Synchronous steps.</b> With <c>bsp</c>, servers sum the gradients in rank order and apply one update. Workers start their first
/// step together, except that with <c>--balance</c>, or if they share an asynchronous fit across hosts, each starts once it and worker 0
/// are ready. If a process exits before joining, its launcher fails the job at once, unless it is a worker that <c>--balance</c> can do
/// without.</para>
/// <para><b>Transport.</b> Each worker has one authenticated TCP stream per shard, and control traffic uses gRPC. A push is a 72-byte
/// header and raw little-endian FP32 values, applied only once complete. A pull returns what has changed, so frozen parameters are
/// transferred only once. The servers apply momentum even when pushes are compressed.</para>
/// <para>
/// <b>Requirements.</b> The trainer's optimizer must cover all trainable parameters, and the servers update them with PyTorch's formulas. A
/// LoRA base stays on the workers, which must all load the same one. Worker 0 supplies the initial parameters and buffers. If it changes
/// parameters between two fits, they replace those on the servers, which keep their optimizer state. The workers' data, seed and batch size
/// are compared before the first step, and all must make the same fit and evaluation calls.
/// </para>
/// <para>
/// <b>Asynchronous steps.</b> With <c>async</c>, workers take chunks of 1/N of a batch from the coordinator, up to eight at once, for about
/// 0.25 s of work. Steps and schedules count the job's global batches. A step in which a worker has no samples repeats its last loss. All
/// workers train equally many samples with <c>ssp</c>, <c>--balance false</c>, a partition or per-rank datasets, and a save or stop then
/// waits for the slowest worker. With a stream or a custom loop, each worker counts its own steps, and a checkpoint has worker 0's
/// position.
/// </para>
/// <para>
/// <b>Staleness, clipping and compression.</b> Staleness is the number of other pushes between a worker's pull and its push. With
/// <c>ssp</c>, it is the worker's lead over the slowest one, in steps. With several servers, clipping by norm costs <c>bsp</c> a second
/// round trip, and in the other modes each server estimates the norm from its own part. One compression method applies to all pushes:
/// <c>fp16</c>, <c>bf16</c>, <c>int8</c>, <c>qsgd</c>, <c>topk</c>, <c>randomk</c> or <c>signsgd</c>. Pulls and embedding rows are not
/// compressed, so the traffic at best halves.
/// </para>
/// <para>
/// <b>Failures.</b> A backup server takes over from a failed one without lost or repeated updates, but gets no new backup. Unless it has
/// diverged, a failing job saves the servers' state, or a worker's parameters if a server is gone. That checkpoint is at the first
/// unfinished step, and lists the samples trained beyond it. A resume on several <c>ssp</c> or <c>async</c> workers repeats only the chunks
/// that the saving worker did not know to be trained. Checkpoints keep only worker 0's compression residuals.
/// </para>
/// <para>
/// <b>Limits.</b> The model's buffers may take at most 2.14 GB. A worker fails after waiting <c>SKEIN_TIMEOUT_SECONDS</c> plus 10 seconds
/// for a stalled server.
/// </para>
/// </remarks>
public sealed partial class ParameterServerStrategy : Strategy, IServedModel, IDeclaresTraits
{
    private readonly ParameterServerOptions options;
    private readonly CoordinatorClient coordinator;
    // This worker's rank, and its small collectives through the coordinator.
    private readonly JobMember member;
    private readonly TimeSpan timeout;
    // This worker's copy of the servers' parameters, and its connections to the servers.
    private readonly ServedParameters served;
    // Support for workers that join and leave, and the queue from which a trainer takes its samples; each null if the job has none.
    private readonly ElasticWork? elastic;
    private readonly CoordinatorQueue? queue;
    private nn.Module? model;
    private GradientPushes? pushes;

    // Whether this worker may take its first step without waiting for the other workers.
    private bool mayStartAlone;

    // The number of other updates between this worker's latest pull and push; null if unknown.
    private long? staleness;
    private int fits;
    private StepOutcome lastOutcome;

    // Whether the servers expect pushes from this worker, from BeginFit until Finish. Unlike IsFitting, this includes custom loops.
    private bool isPushing;

    private ParameterServerStrategy(ParameterServerOptions options, CoordinatorClient coordinator)
    {
        this.options = options;
        this.coordinator = coordinator;
        Settings = JobSettings.Parse(coordinator.View.Settings);
        timeout = TimeSpan.FromSeconds(Settings.TimeoutSeconds);
        Synchronous = Consistency.Parse(Settings.Consistency).Synchronous;
        member = new JobMember(coordinator, Settings);
        Others = member;
        coordinator.JobEnded.Register(AnnounceSalvage);
        served = new ServedParameters(coordinator, member, Settings, CopyMastersToModel);
        Rates = new ServerRates(served, member, Settings.Optimizer, OptimizedOf);
        if (Settings.Elastic) elastic = new ElasticWork(coordinator, member, Settings.Workers, served.PullLatest, AddWait);
        if (CoordinatorQueue.IsUsed(Settings)) queue = new(coordinator, member, Settings, served, AddWait) { Elastic = elastic };
        Queue = queue;
    }

    /// <inheritdoc/>
    /// <remarks>In an elastic job this is the worker's id until the workers first synchronize, and then its index among them.</remarks>
    public override int Rank => member.Rank;

    /// <inheritdoc/>
    public override int WorldSize => member.WorldSize;

    /// <summary>The settings shared by all workers and servers of the job.</summary>
    internal JobSettings Settings { get; }

    /// <summary>Whether the servers sum all workers' gradients before they update.</summary>
    internal bool Synchronous { get; }

    internal ServerRates Rates { get; }

    internal JobMember Member => member;

    /// <summary>The assignment of parameters to servers; null until a model is attached.</summary>
    internal ServerPlacement? ServerPlacement => served.Client?.Placement;

    /// <summary>Bytes sent to the servers so far.</summary>
    public long BytesSent => served.Client?.BytesSent ?? 0;

    /// <inheritdoc cref="PushCompression.Ratio"/>
    internal double? CompressionRatio => served.CompressionRatio;

    StrategyTraits IDeclaresTraits.Traits =>
        AddState(DeclaredTraits.ParameterServers) with { RunsPassesTogether = Synchronous && !Settings.Elastic };

    /// <summary>Joins a parameter-server job, by default the one specified in the environment.</summary>
    /// <exception cref="RendezvousException">The coordinator is unreachable, or environment variables are missing.</exception>
    /// <exception cref="ParameterServerException">The job refused this worker, or has failed.</exception>
    public static async Task<ParameterServerStrategy> JoinAsync(
        ParameterServerOptions? options = null, CancellationToken cancellationToken = default)
    {
        options ??= ParameterServerOptions.FromEnvironment();
        CoordinatorClient coordinator = await CoordinatorClient.JoinAsync(
            options.CoordinatorHost, options.CoordinatorPort, options.Secret,
            new WorkerRegistration(options.Rank ?? WorkerRegistration.Extra),
            TimeSpan.FromSeconds(60), cancellationToken).ConfigureAwait(false);
        return new ParameterServerStrategy(options, coordinator);
    }

    /// <summary>
    /// Joins a parameter-server job and attaches the model and optimizer (<see cref="Strategy.Attach(nn.Module, optim.Optimizer)"/>), for a
    /// custom training loop.
    /// </summary>
    /// <exception cref="RendezvousException">The coordinator is unreachable, or environment variables are missing.</exception>
    /// <exception cref="ParameterServerException">The job refused this worker or its model, or has failed.</exception>
    public static async Task<ParameterServerStrategy> JoinAsync(
        nn.Module model, optim.Optimizer optimizer, ParameterServerOptions? options = null,
        CancellationToken cancellationToken = default) =>
        await AttachWhenJoinedAsync(JoinAsync(options, cancellationToken), model, optimizer).ConfigureAwait(false);

    /// <summary>Returns the cumulative statistics of each server shard.</summary>
    internal async Task<IReadOnlyList<ShardStatistics>> GetStatisticsAsync(CancellationToken cancellationToken = default)
    {
        var statistics = new List<ShardStatistics>();
        foreach (ShardView shard in coordinator.View.Shards)
        {
            using var control = new ShardControlClient(shard.Primary.Host, shard.Primary.ControlPort, options.Secret, timeout);
            statistics.Add(await control.GetStatisticsAsync(cancellationToken).ConfigureAwait(false));
        }

        return statistics;
    }

    /// <inheritdoc/>
    internal override FitStart StartFit(TrainingPosition at, DistributedSampler sampler)
    {
        IsFitting = true;
        // Step also calls BeginFit, but a worker that joined late may get no samples, and so take no step.
        if (Settings.Elastic) BeginFit();
        return new FitStart(at, at);
    }

    /// <inheritdoc/>
    protected internal override StepInfo WithMeasurements(StepInfo step)
    {
        step = step with { UpdateStaleness = staleness };
        // The value is reset, because this worker may push nothing in the next step.
        staleness = null;
        return step;
    }

    /// <inheritdoc/>
    protected internal override void ClearStopRequest()
    {
        member.Failed = false;
        pushes!.Resume();
    }

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        return member.FailOnError(() => TrainStep(step));
    }

    /// <summary>Computes the local gradients, pushes them, and pulls the parameters that the servers have updated.</summary>
    private StepOutcome TrainStep(TrainingStep step)
    {
        if (Settings.Elastic && step.Batch is null)
        {
            throw new NotSupportedException(
                "an elastic parameter-server job assigns samples to workers during training, which needs a Trainer; a custom training loop "
                + "is not supported");
        }

        BeginFit();
        double rate = Rates.SynchronizeOptimizer(step.Optimizer);

        (StepOutcome local, IReadOnlySet<int> sent) = pushes!.Backward(step);
        step.Probe?.Check();
        MoveGradientsToMasters();
        using var gradients = new StepGradients(served.Held!, served.Embeddings);
        if (step.Weight == 0 && !Synchronous) gradients.Clear();
        step.HasChanged = true;
        served.PlanPrefetch(step.Batch);
        long updatesAtPull = served.Client!.Updates;
        StepOutcome outcome = PushPull(step, gradients.Memory, gradients.Rows, rate, local, step.Weight, sent);

        if (Synchronous) return outcome;

        // Otherwise each worker reports the mean loss of its own samples. A worker without samples repeats its last loss.
        staleness = updatesAtPull < 0 ? null : Math.Max(0, served.Client.Updates - updatesAtPull - 1);
        float scale = (float)step.ScaleOfOwn;
        if (step.HasSamples) lastOutcome = local with { Loss = scale * local.Loss, Weight = scale * local.Weight };
        return lastOutcome with { Stop = outcome.Stop || member.IsPreempted };
    }

    /// <inheritdoc cref="GradientPushes.PushPull"/>
    internal StepOutcome PushPull(
        TrainingStep step, IReadOnlyList<ParameterMemory> gradients, IReadOnlyList<RowGradients> rows, double learningRate,
        StepOutcome local, double weight, IReadOnlySet<int> sentAhead)
    {
        StepOutcome outcome = pushes!.PushPull(step, gradients, rows, learningRate, local, weight, sentAhead);
        member.ReportProgress();
        // A trainer's fit stops this way only if it is cancelled, which counts as a failure. A custom training loop may stop at will.
        member.Failed |= outcome.Stop && IsFitting;
        return outcome;
    }

    /// <summary>Registers this worker for the coming steps, until <see cref="Strategy.Complete"/>. Further calls do nothing.</summary>
    internal void BeginFit()
    {
        if (isPushing) return;
        isPushing = true;

        // The servers stopped waiting for this worker after its previous fit. They must wait for it again before any worker pushes.
        if (fits > 0) pushes!.Resume();

        // With a fixed part of each batch, a worker that started early would train on its part of the data alone.
        bool startsAlone = fits == 0 && mayStartAlone && (Settings.Elastic || queue!.BalancesCurrentFit);
        if (!startsAlone) served.Held!.CheckSameTrainable(member);
        fits++;
    }

    /// <summary>Whether a trainer's fit is in progress. A worker that is disposed meanwhile counts as failed.</summary>
    internal bool IsFitting { get; set; }

    /// <summary>Waits until all workers have pushed their last gradients, and pulls the final parameters.</summary>
    protected internal override void Finish()
    {
        using var timer = TimeCommunication();
        served.PlanPrefetch(null);
        served.Client!.Leave();
        member.EndFit();
        served.PullLatest();
        served.RecordDigest();
        IsFitting = isPushing = false;
    }

    /// <inheritdoc/>
    protected override void BroadcastBuffers() => served.BroadcastBuffers();

    /// <inheritdoc/>
    protected internal override void Sum(Span<double> values)
    {
        SumResult result = member.AllReduce(values.ToArray());
        result.Sums.ToArray().CopyTo(values);
    }

    // Waits for at most 5 s for the coordinator's confirmation.
    /// <inheritdoc/>
    protected override async ValueTask OnLeaveAsync()
    {
        member.Failed |= IsFitting;
        if (isPushing && !member.Failed) StopPushing();
        isPushing = false;
        pushes?.Dispose();
        served.Dispose();
        await member.DisposeAsync().ConfigureAwait(false);
    }

    private void AddWait(TimeSpan waited) => CommunicationTime += waited;

    // The servers must not wait for a worker whose custom training loop has ended.
    private void StopPushing()
    {
        try
        {
            served.Client!.Leave();
        }
        catch (SkeinException)
        {
            // A server is gone, or the job has failed.
            member.Failed = true;
        }
    }
}
