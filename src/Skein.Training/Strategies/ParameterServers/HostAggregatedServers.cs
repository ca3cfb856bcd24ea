using System.Text;
using Skein.ParameterServer;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Staleness;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Data;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Parameter-server training with per-host gradient aggregation: the ranks of a host sum their gradients in shared memory, and its first
/// rank pushes and pulls for all of them (as in Cui et al. 2016, "GeePS", and BytePS). The servers see each host as one worker. A rank
/// without a gradient for a parameter contributes zeros; if no rank of a host has one, the host does not update that parameter.
/// </summary>
/// <remarks>
/// Supports neither elastic jobs nor <see cref="RemoteEmbedding"/>. Disposing leaves the job, as with
/// <see cref="ParameterServerStrategy"/>. Not thread-safe.
/// </remarks>
internal sealed class HostAggregatedServers : Strategy, IServedModel
{
    // The shared buffer has the gradients, then the number of ranks that have each gradient, and then these scalars.
    private const int LossSlot = 0, WeightSlot = 1, FractionSlot = 2, StopSlot = 3, ScalarCount = 4;

    private readonly ProcessGroup world;
    // The ranks of this host. The first of them has the leader, which is the host's connection to the servers.
    private readonly ProcessGroup host;
    private readonly ParameterServerStrategy? leader;
    private readonly bool synchronous;
    private nn.Module? model;
    // The parameters that the servers hold, trained or frozen.
    private HeldParameters? held;
    private Parameter[] trained = [];
    private SharedBuffer<float>? buffer;
    // In asynchronous training, a step in which this host has no samples reports the previous loss again.
    private StepOutcome lastOutcome;

    private HostAggregatedServers(ProcessGroup world, ProcessGroup host, ParameterServerStrategy? leader, JobSettings settings)
    {
        this.world = world;
        this.host = host;
        this.leader = leader;
        Settings = settings;
        synchronous = Consistency.Parse(settings.Consistency).Synchronous;
        Others = new RanksOfGroups([world], leader?.Others);
        if (CoordinatorQueue.IsUsed(settings))
        {
            Queue = new HostQueue(world, host, leader?.Queue, BroadcastParametersOnHost)
            {
                AllowsUnequalWork = CoordinatorQueue.AllowsBalancing(settings),
            };
        }
    }

    /// <inheritdoc/>
    public override int Rank => world.Rank;

    /// <inheritdoc/>
    public override int WorldSize => world.WorldSize;

    /// <summary>The settings shared by all workers and servers of the job.</summary>
    public JobSettings Settings { get; }

    /// <summary>The strategy that communicates with the servers, on the host's first rank; null on the other ranks.</summary>
    public ParameterServerStrategy? Leader => leader;

    /// <summary>Joins a job; every rank of <paramref name="world"/> calls it.</summary>
    /// <param name="world">All ranks. The caller disposes the group after the strategy.</param>
    /// <param name="ranksPerHost">The number of consecutive ranks that act as one worker. It must divide the world size.</param>
    /// <param name="options">The connection to the job; null reads it from the environment.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <exception cref="ParameterServerException">The job refused a host, or it is elastic.</exception>
    public static async Task<HostAggregatedServers> JoinAsync(
        ProcessGroup world, int ranksPerHost, ParameterServerOptions? options = null, CancellationToken cancellationToken = default)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(ranksPerHost, 1);
        if (world.WorldSize % ranksPerHost != 0)
        {
            throw new ArgumentException(
                $"the world size {world.WorldSize} is not divisible by {ranksPerHost} ranks per host", nameof(ranksPerHost));
        }

        options ??= ParameterServerOptions.FromEnvironment();
        (int hostIndex, int localRank) = Math.DivRem(world.Rank, ranksPerHost);
        ProcessGroup host = (await world.SplitAsync(hostIndex, world.Rank).ConfigureAwait(false))!;
        ParameterServerStrategy? leader = localRank == 0
            ? await ParameterServerStrategy.JoinAsync(options with { Rank = hostIndex }, cancellationToken).ConfigureAwait(false)
            : null;
        JobSettings settings = BroadcastSettings(host, leader?.Settings);
        return settings.Elastic
            ? throw new ParameterServerException(
                "per-host gradient aggregation cannot be used in an elastic job, whose workers join and leave independently")
            : new HostAggregatedServers(world, host, leader, settings);
    }

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        if (ModuleTree.OfType<RemoteEmbedding>(model).Any())
        {
            throw new NotSupportedException("server-side embedding tables cannot be used with per-host gradient aggregation");
        }

        VectorLimit.CheckTrainable(model, "gradient aggregation on hosts");
        var current = HeldParameters.Of(model, OptimizedOf);
        if (held is not null) ModelParameters.CheckSame(held.All, current.All);
        Parameter[] trainable = [.. current.Trained.Select(static entry => entry.Parameter)];
        if (isChanged) Replicas.Check(world, model);
        bool hasMasterWeights = ShareMasterWeights(leader);
        leader?.Attach(model);
        if (isChanged)
        {
            buffer?.Dispose();
            buffer = host.AllocateShared<float>(checked((int)trainable.Sum(static parameter => parameter.numel() + 1) + ScalarCount));
        }

        Replicas.Unify(host, model);
        if (hasMasterWeights) Replicas.Broadcast(host, current.All.Select(static entry => entry.Parameter));
        this.model = model;
        held = current;
        trained = trainable;
    }

    /// <inheritdoc/>
    internal override FitStart StartFit(TrainingPosition at, DistributedSampler sampler)
    {
        if (leader is not null) leader.IsFitting = true;
        return new FitStart(at, at);
    }

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) => [.. base.State(model), .. leader?.ListResiduals() ?? []];

    IEnumerable<StateTensor> IServedModel.PullState() => ((IServedModel?)leader)?.PullState() ?? [];

    bool IServedModel.IsSalvaged => leader is IServedModel { IsSalvaged: true };

    int IServedModel.Workers => Settings.Workers;

    void IServedModel.Salvage(Exception cause, Action<string> warn) => ((IServedModel?)leader)?.Salvage(cause, warn);

    void IServedModel.PushState(TrainingState saved) => ((IServedModel?)leader)?.PushState(saved);

    /// <inheritdoc/>
    protected internal override void ClearStopRequest() => leader?.ClearStopRequest();

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        leader?.BeginFit();
        double rate = leader?.Rates.SynchronizeOptimizer(step.Optimizer) ?? 0;
        float loss = step.BackwardMeasured(1).Loss;
        step.Probe?.Check();
        MoveGradientsToMasters();
        step.HasChanged = true;

        using var timer = TimeCommunication();
        StepOutcome outcome = AggregateAndPush(step, loss, rate);
        outcome = BroadcastOutcomeOnHost(outcome);
        BroadcastParametersOnHost();
        return outcome;
    }

    /// <summary>Sums the gradients over the host's ranks. The first rank then pushes the sum, and pulls the new parameters.</summary>
    private StepOutcome AggregateAndPush(TrainingStep step, float loss, double rate)
    {
        Span<float> all = buffer!.GetSpan();
        Span<float> values = all[..^(ScalarCount + trained.Length)];
        Span<float> present = all[values.Length..^ScalarCount];
        Span<float> scalars = all[^ScalarCount..];
        Gradients.Flatten(trained, values, present);
        scalars[LossSlot] = loss;
        scalars[WeightSlot] = (float)step.Weight;
        scalars[FractionSlot] = (float)step.LocalFraction;
        scalars[StopSlot] = step.StopRequested ? 1 : 0;
        host.AllReduce(all);

        float weight = scalars[WeightSlot];
        var outcome = new StepOutcome(scalars[LossSlot], Stop: scalars[StopSlot] > 0, step.IsSum ? weight : 1);
        if (!synchronous)
        {
            // The servers do not sum the hosts' losses, so each host reports the mean loss of its own fraction of the global batch.
            float fraction = scalars[FractionSlot];
            if (weight == 0) present.Clear();
            if (fraction > 0) lastOutcome = outcome with { Loss = outcome.Loss / fraction, Weight = step.IsSum ? weight / fraction : 1 };
            outcome = lastOutcome with { Stop = outcome.Stop };
        }

        if (leader is null) return outcome;
        return leader.PushPull(step, LocateGradients(present), [], rate, outcome, weight, sentAhead: new HashSet<int>());
    }

    private StepOutcome BroadcastOutcomeOnHost(StepOutcome outcome)
    {
        Span<float> values = [outcome.Loss, outcome.Weight, outcome.Stop ? 1 : 0];
        host.Broadcast(values);
        return new StepOutcome(Loss: values[0], Weight: values[1], Stop: values[2] > 0);
    }

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        leader?.Finish();
        Replicas.Broadcast(world, trained);
        CopyMastersToModel();
    }

    /// <inheritdoc/>
    protected override void BroadcastBuffers() => Replicas.Broadcast(world, model!.buffers());

    /// <inheritdoc/>
    protected internal override void Sum(Span<double> values) => world.AllReduce(values);

    /// <inheritdoc/>
    protected override async ValueTask OnLeaveAsync()
    {
        buffer?.Dispose();
        buffer = null;
        if (leader is not null) await leader.DisposeAsync().ConfigureAwait(false);
        await host.DisposeAsync().ConfigureAwait(false);
    }

    private void BroadcastParametersOnHost()
    {
        Replicas.Broadcast(host, trained);
        CopyMastersToModel();
    }

    /// <summary>
    /// Returns the address in the shared buffer of each held parameter's summed gradient; 0 if no rank has a gradient for it.
    /// </summary>
    private ParameterMemory[] LocateGradients(ReadOnlySpan<float> present)
    {
        var memory = new ParameterMemory[held!.All.Count];
        nint address = buffer!.Pointer;
        int next = 0;
        for (int i = 0; i < memory.Length; i++)
        {
            Parameter parameter = held.All[i].Parameter;
            bool isTrained = next < trained.Length && ModelParameters.Identity.Equals(parameter, trained[next]);
            memory[i] = new ParameterMemory(isTrained && present[next] > 0 ? address : 0, parameter.numel());
            if (!isTrained) continue;
            address += checked((nint)(memory[i].Length * sizeof(float)));
            next++;
        }

        return memory;
    }

    private static JobSettings BroadcastSettings(ProcessGroup host, JobSettings? settings)
    {
        byte[] json = settings is null ? [] : Encoding.UTF8.GetBytes(settings.ToJson());
        int length = ValueCollectives.Broadcast(host, json.Length, root: 0);
        if (length is <= 0 or > 1 << 20)
        {
            throw new ParameterServerException(
                $"the host's first rank announced job settings with the invalid length of {length} bytes");
        }

        if (settings is null) json = new byte[length];
        host.Broadcast(json.AsSpan());
        return JobSettings.Parse(Encoding.UTF8.GetString(json));
    }
}
