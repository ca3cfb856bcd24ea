using System.Diagnostics;
using Skein.Collectives;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Parameter-server training: servers hold the parameters and update them with the gradients that workers push (Li et al. 2014, "Scaling
/// distributed machine learning with the parameter server"). With bulk-synchronous consistency the result equals
/// <see cref="DataParallel"/>. With bounded staleness (Ho et al. 2013) or asynchronous consistency, workers do not wait for stragglers, and
/// the servers accumulate each global batch from whichever pushes come first.
/// </summary>
/// <remarks>
/// The optimizer runs on the servers. The <see cref="Trainer"/>'s optimizer must match it (see <see cref="JobOptimizer"/>) and supplies the
/// learning rate. Disposing leaves the job cleanly, unless a fit or another call failed or was cancelled, in which case this worker counts
/// as failed. Not thread-safe.
/// <para>With <c>bsp</c>, servers sum the gradients in rank order and apply one update. Workers start their first step together, so that
/// none finishes before the others begin; with <c>--balance</c>, each starts as soon as it joins. If a process exits before joining, its
/// launcher fails the job at once, unless it is a worker that <c>--balance</c> can do without.</para>
/// <para>Each worker has one authenticated TCP stream per shard, and control traffic uses gRPC. A push is a 72-byte header and raw
/// little-endian FP32 values, applied only once complete. A pull returns what has changed, so frozen parameters are transferred only once.
/// The servers apply momentum even when pushes are compressed.</para>
/// </remarks>
public sealed partial class ParameterServerStrategy : Strategy, IServedModel, IDeclaresTraits
{
    private readonly ParameterServerOptions options;
    private readonly CoordinatorClient coordinator;
    private readonly JobMember member;
    private readonly TimeSpan timeout;
    private readonly WorkChunks? work;
    private nn.Module? model;
    private ParameterServerClient? client;
    private RemoteEmbedding[] embeddings = [];
    private HeldParameters? held;
    private HostParameters? values;
    private PushCompression? compression;
    private EarlyGradients? early;
    private bool overlaps;
    private byte[] served = [];
    private optim.Optimizer? accepted;
    private double[] rates = [1];
    private long clock;
    private long? staleness;
    private int fits;
    private StepOutcome last;
    private bool taking;

    private ParameterServerStrategy(ParameterServerOptions options, CoordinatorClient coordinator)
    {
        this.options = options;
        this.coordinator = coordinator;
        Settings = JobSettings.Parse(coordinator.View.Settings);
        timeout = TimeSpan.FromSeconds(Settings.TimeoutSeconds);
        Synchronous = Consistency.Parse(Settings.Consistency).Synchronous;
        work = Settings.Elastic ? new WorkChunks(coordinator, Settings.Workers, TrainedAhead) : null;
        member = new JobMember(coordinator, Settings);
        Others = member;
        coordinator.JobEnded.Register(AnnounceSalvage);
        if (CoordinatorQueue.IsUsed(Settings))
        {
            Queue = new CoordinatorQueue(coordinator, member, Settings, PullLatest, AddWait) { TryPullAfterFailure = TryPullAfterFailure };
        }

        AssignsSamplesDynamically = work is not null;
    }

    /// <inheritdoc/>
    /// <remarks>In an elastic job this is the worker's id during a fit, and its index among the remaining workers afterwards.</remarks>
    public override int Rank => member.Rank;

    /// <inheritdoc/>
    public override int WorldSize => member.WorldSize;

    /// <summary>The settings shared by all workers and servers of the job.</summary>
    public JobSettings Settings { get; }

    /// <summary>True if the servers add all workers' gradients up before they update.</summary>
    internal bool Synchronous { get; }

    /// <summary>The assignment of parameters to servers; null until a model is attached.</summary>
    public ServerPlacement? ServerPlacement => client?.Placement;

    /// <summary>Bytes sent to the servers so far.</summary>
    public long BytesSent => client?.BytesSent ?? 0;

    StrategyTraits IDeclaresTraits.Traits => DefaultTraits with
    {
        RunsPassesTogether = Synchronous && !AssignsSamplesDynamically,
        AcceptsUnfreezing = true,
    };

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
        await JoinedAsync(JoinAsync(options, cancellationToken), model, optimizer).ConfigureAwait(false);

    /// <summary>Returns the cumulative statistics of each server shard.</summary>
    public async Task<IReadOnlyList<ShardStatistics>> GetStatisticsAsync(CancellationToken cancellationToken = default)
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
    protected internal override FitStart StartFit(TrainingPosition at, DistributedSampler sampler)
    {
        IsFitting = true;
        if (work is null) return new FitStart(at, at);
        TrainingPosition begin = fits == 0 ? work.Begin(at, sampler) : work.Continue(at, sampler);
        BeginFit();
        return new FitStart(begin, begin);
    }

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) =>
    [
        // All workers go on with the buffers of the first.
        .. base.State(model).Select(static part => part with { Placement = new(TensorSlice.Whole(part.Placement.Slice.Shape)) }),
        .. Kept(),
    ];

    /// <summary>Returns what the first worker has not sent yet of its gradients; what others have is lost with them.</summary>
    internal IEnumerable<StateTensor> Kept() => coordinator.Id == 0 && compression is not null ? compression.State() : [];

    IEnumerable<StateTensor> IServedModel.PullState() =>
        salvaged ?? (coordinator.Id == 0 ? new ServerState(client!, held!, Settings.Optimizer).Pull() : []);

    void IServedModel.PushState(TrainingState saved) => member.Guard(() =>
    {
        if (coordinator.Id == 0)
        {
            values!.ToHost();
            client!.Replace(values.Memory);
            new ServerState(client, held!, Settings.Optimizer).Push(saved);
        }

        // The others come here when the servers have it.
        member.OfFirst(0);
        client!.PullAll(values!.Memory);
        values.ToDevice();
        served = values.Digest();
        NoteResumed(saved);
    });

    /// <inheritdoc/>
    protected internal override StepInfo WithMeasurements(StepInfo step)
    {
        step = step with { UpdateStaleness = staleness };
        // Other workers may train all of the next step.
        staleness = null;
        return step;
    }

    /// <inheritdoc/>
    protected internal override void ClearStopRequest()
    {
        member.Failed = false;
        // Makes the servers forget who wanted to stop.
        client!.Return(clock);
    }

    // An elastic job's workers take chunks of the epoch from the coordinator's queue, each counted once.
    /// <inheritdoc/>
    protected internal override IEnumerable<SampleRange> AssignSamples(DistributedSampler sampler) =>
        work is null ? base.AssignSamples(sampler) : work.Take(sampler, AddWait);

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        return member.Guard(() => Push(step));
    }

    private StepOutcome Push(TrainingStep step)
    {
        if (work is not null && step.Batch is null)
        {
            throw new NotSupportedException(
                "an elastic parameter-server job assigns samples to workers during training, which needs a Trainer; a custom training loop "
                + "is not supported");
        }

        BeginFit();
        double rate = Accept(step.Optimizer);

        (StepOutcome own, IReadOnlySet<int> sent) = Backward(step);
        step.Probe?.Check();
        TakeGradients();
        using var gradients = new StepGradients(held!, embeddings);
        if (step.Weight == 0 && !Synchronous) gradients.Clear();
        step.HasChanged = true;
        LookAhead(step.Batch);
        long pulled = client!.Updates;
        StepOutcome outcome = Exchange(step, gradients.Memory, gradients.Rows, rate, own, step.Weight, sent);

        // Where every worker tells its own loss, one without samples has none in this step.
        if (Synchronous) return outcome;
        staleness = pulled < 0 ? null : Math.Max(0, client.Updates - pulled - 1);
        float scale = (float)step.ScaleOfOwn;
        if (step.HasSamples) last = own with { Loss = scale * own.Loss, Weight = scale * own.Weight };
        return last with { Stop = outcome.Stop || member.IsPreempted };
    }

    /// <summary>Lets tables know what the next step needs; null where that is not known, so that they forget what they have.</summary>
    private void LookAhead(StepBatch? batch)
    {
        if (embeddings.Length == 0) return;
        IReadOnlyList<(Tensor Now, Tensor Next)> batches = batch?.WithNext() ?? [];
        foreach (RemoteEmbedding embedding in embeddings) embedding.LookAhead(batches);
    }

    private (StepOutcome Own, IReadOnlySet<int> SentAhead) Backward(TrainingStep step)
    {
        // A layer that is computed again during the backward pass would pull rows then, and a probed LoRA base looks trainable.
        if (!overlaps || embeddings.Length > 0 || step.Probe is not null) return (step.Backward(1), new HashSet<int>());
        early ??= new EarlyGradients(model!, held!, client!);
        IReadOnlySet<int> sent;
        StepOutcome own;
        try
        {
            own = step.Backward(1, early.Begin);
        }
        finally
        {
            long start = Stopwatch.GetTimestamp();
            sent = early.End();
            CommunicationTime += Stopwatch.GetElapsedTime(start);
        }

        return (own, sent);
    }

    /// <summary>Pushes one step's gradients, and pulls the parameters into the model.</summary>
    /// <param name="step">Supplies the clipping limits.</param>
    /// <param name="gradients">One for each of <see cref="HeldParameters.All"/>.</param>
    /// <param name="rows">Those of tables.</param>
    /// <param name="learningRate">The step's.</param>
    /// <param name="own">What this worker found.</param>
    /// <param name="weight">This push's part of the weight by which the servers divide a global batch's gradient.</param>
    /// <param name="sentAhead">See <see cref="StepPush.SentAhead"/>.</param>
    internal StepOutcome Exchange(
        TrainingStep step, IReadOnlyList<ParameterMemory> gradients, IReadOnlyList<RowGradients> rows, double learningRate,
        StepOutcome own, double weight, IReadOnlySet<int> sentAhead)
    {
        bool addsUpToMean = Synchronous && !step.IsSum;
        var push = new StepPush
        {
            Clock = clock++,
            LearningRate = learningRate,
            Loss = own.Loss,
            Weight = addsUpToMean ? null : weight,
            IsPartOfBatch = true,
            MaxNorm = step.MaxNorm,
            MaxValue = step.MaxValue,
            Stop = own.Stop,
            Work = work?.Current,
            Gradients = gradients,
            SentAhead = sentAhead,
            Rows = rows,
        };
        long start = Stopwatch.GetTimestamp();
        PullAnswer answer = client!.PushPull(push, values!.Memory, [.. embeddings.Select(static table => table.Ahead).OfType<RowPull>()]);
        TakePulled();
        compression?.Settle();
        CommunicationTime += Stopwatch.GetElapsedTime(start);
        work?.Pushed();
        member.ReportProgress();
        StepOutcome outcome = Synchronous
            ? new StepOutcome((float)answer.Loss, answer.Stop, addsUpToMean ? 1 : (float)answer.Weight)
            : own;
        // A fit that was cancelled has not ended well; a loop of one's own ends as it wants to.
        member.Failed |= outcome.Stop && IsFitting;
        return outcome;
    }

    /// <summary>Takes part in the steps that come, until <see cref="Strategy.Complete"/>.</summary>
    internal void BeginFit()
    {
        if (taking) return;
        taking = true;

        // The servers wait for nobody who has completed a fit; now they have to again, before anybody's first push.
        if (fits > 0) client!.Return(clock);

        // Workers that do not wait for one another begin together here too: whoever started first would otherwise train alone.
        if (fits > 0 || !Settings.Elastic) held!.Agree(member);
        fits++;
    }

    /// <summary>Refuses an optimizer of the trainer that is not the job's, and lets servers know in what its groups differ.</summary>
    /// <returns>The learning rate to push with.</returns>
    internal double Accept(optim.Optimizer optimizer)
    {
        try
        {
            bool isNew = !ReferenceEquals(optimizer, accepted);
            if (isNew) JobOptimizer.Check(optimizer, Settings.Optimizer, held!.Trained, OptimizedOf);
            accepted = optimizer;
            double rate = optimizer.ParamGroups.Max(static group => group.LearningRate);
            double[] now = [.. optimizer.ParamGroups.Select(group => rate > 0 ? group.LearningRate / rate : 1)];
            if (!now.SequenceEqual(rates) || (isNew && now.Length > 1)) SetRules(optimizer, now, isNew);
            return rate;
        }
        catch (InvalidOperationException error)
        {
            member.Fail(error.Message);
            throw;
        }
    }

    private void SetRules(optim.Optimizer optimizer, double[] now, bool isNew)
    {
        rates = now;
        if (coordinator.Id == 0) client!.SetRules(JobOptimizer.Rules(optimizer, Settings.Optimizer, held!.All, now, OptimizedOf));
        // Whoever does not wait for the first worker's pushes could else have an update before.
        if (isNew) member.OfFirst(0);
    }

    /// <summary>True if a trainer's fit is under way: until it ends, this worker has not done what it is there for.</summary>
    internal bool IsFitting { get; set; }

    /// <summary>Waits until all workers have pushed their last gradients, and pulls the final parameters.</summary>
    protected internal override void Finish()
    {
        long start = Stopwatch.GetTimestamp();
        LookAhead(null);
        client!.Leave();
        member.Meet();
        member.MeetsForRequests = false;
        PullLatest();
        served = values!.Digest();
        CommunicationTime += Stopwatch.GetElapsedTime(start);
        IsFitting = taking = false;
    }

    /// <inheritdoc/>
    protected override void BroadcastBuffers()
    {
        using var buffers = FixedState.OfBuffers(model!, coordinator.Id);
        buffers.Unify(member.AddUp);
    }

    /// <inheritdoc/>
    protected internal override void Sum(Span<double> values) => member.AddUp(values.ToArray()).Sums.ToArray().CopyTo(values);

    // Waits for at most 5 s until the coordinator knows.
    /// <inheritdoc/>
    protected override async ValueTask OnLeaveAsync()
    {
        member.Failed |= IsFitting;
        if (taking && !member.Failed) StopPushing();
        taking = false;
        early?.Dispose();
        client?.Dispose();
        values?.Dispose();
        foreach (StateTensor part in salvaged ?? []) part.Value.Dispose();
        await member.DisposeAsync().ConfigureAwait(false);
    }

    private void AddWait(TimeSpan waited) => CommunicationTime += waited;

    private void PullLatest()
    {
        client!.Pull(-1, values!.Memory);
        TakePulled();
    }

    private void TakePulled()
    {
        values!.ToDevice();
        GiveParameters();
    }

    // The servers are not to wait for one whose own loop is over.
    private void StopPushing()
    {
        try
        {
            client!.Leave();
        }
        catch (SkeinException)
        {
            // Who cannot be told is gone, or the job has failed.
            member.Failed = true;
        }
    }
}
