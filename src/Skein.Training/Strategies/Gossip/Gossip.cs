using System.Runtime.InteropServices;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Gossip;
using static TorchSharp.torch;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Training;

/// <summary>
/// Decentralized training: every rank runs its own optimizer and, in each step, averages its parameters with its neighbours in a graph. The
/// exchange overlaps with gradient computation. This is D-PSGD (Lian et al. 2017, algorithm 1): rank i sets its parameters x_i to the
/// weighted average Σ_j W_ij x_j (W is the mixing matrix) plus its optimizer's update. With compression it is CHOCO-SGD (Koloskova et al.
/// 2019, algorithm 2), which sends compressed parameter differences.
/// </summary>
/// <remarks>
/// A step's loss covers only this rank's samples, before the update. A stop request spreads through the graph, and all ranks stop after the
/// same step, at most world-size steps later. At the end of a fit the ranks average exactly, so all have the same parameters. Bitwise
/// deterministic. If a rank fails, all ranks fail with an error that names it. Not thread-safe.
/// <para>
/// The compressed exchange cannot overlap with computation, and supports neither PowerSGD, <c>signsgd:majority</c>, <c>auto</c> nor rules
/// for single parameters. A rank keeps three extra copies of the model, or six with compression, and one more for each neighbour.
/// </para>
/// </remarks>
public sealed class Gossip : GroupStrategy, IDeclaresTraits
{
    private readonly GossipOptions options;
    private readonly IReadOnlyList<int> neighbours;
    private readonly ConsensusHistory history;
    private FlatParameters? parameters;
    private NeighbourExchange? exchange;

    // CHOCO-SGD's state; null without compression.
    private PublicCopies? copies;

    // Flat vectors of the model's size: this rank's parameters x_i, and the amount by which gossip changes them.
    private float[] local = [];
    private float[] change = [];
    private StepOutcome lastOutcome;
    private long steps;
    private bool replicasDiffer;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    /// <exception cref="ArgumentException">The topology is impossible for this number of ranks, or an option is out of range.</exception>
    public Gossip(ProcessGroup group, GossipOptions? options = null)
        : base(group)
    {
        this.options = options ?? new GossipOptions();
        this.options.Validate(group.WorldSize);
        AveragesParameters = true;
        IReadOnlyList<IReadOnlyList<int>> graph = this.options.Topology.Neighbours(group.WorldSize, this.options.Seed);
        Mixing = MixingMatrix.MetropolisHastings(graph);
        neighbours = [.. graph[group.Rank].Order()];
        history = new ConsensusHistory(this.options.MeasureEvery);
    }

    // An update leaves its rank in the next step, and then crosses one link per step: at worst halfway around a ring.
    StrategyTraits IDeclaresTraits.Traits =>
        AddGroupState(DeclaredTraits.Gossip) with { UnsynchronizedSteps = replicasDiffer ? 1 + (WorldSize / 2) : 0 };

    /// <summary>The mixing weights used to average with neighbours.</summary>
    internal MixingMatrix Mixing { get; }

    /// <summary>
    /// The bytes this rank has sent to its neighbours. They are not included in the process group's own count of bytes sent.
    /// </summary>
    public long BytesSent => exchange?.BytesSent ?? 0;

    /// <summary>Cumulative compression statistics of this rank, relative to uncompressed float32 messages.</summary>
    internal CompressionStatistics CompressionStatistics => new(
        BytesSent, steps * neighbours.Count * local.Length * sizeof(float), copies?.ComputeTime ?? default, copies?.RelativeError ?? 0);

    /// <summary>
    /// The RMS distance of the ranks' parameters from their mean at the end of the last fit, just before they were averaged into the final
    /// model; NaN until a fit has ended.
    /// </summary>
    public double ConsensusDistance { get; private set; } = double.NaN;

    /// <summary>
    /// The consensus distances (the RMS distance of the ranks' parameters from their mean) measured during training, at the interval
    /// <see cref="GossipOptions.MeasureEvery"/>.
    /// </summary>
    internal IReadOnlyList<ConsensusDistance> ConsensusHistory => history.Values;

    // Before the first step, the ranks may differ if the program has attached the model itself.
    /// <inheritdoc/>
    protected override bool ReplicasAreEqual => steps > 0 && !replicasDiffer;

    /// <inheritdoc/>
    protected internal override StepInfo WithMeasurements(StepInfo step) =>
        history.Values is [.., var latest] && latest.Step == steps ? step with { ConsensusDistance = latest.Distance } : step;

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        long max = options.Compression == CompressionSpec.None
            ? VectorLimit.MaxLength / sizeof(float)
            : VectorLimit.CountMaxValues(options.Compression);
        VectorLimit.CheckTrainable(model, "gossip", max);
        base.Prepare(model, isChanged);
        if (!isChanged) return;
        parameters = new FlatParameters(model, OptimizedOf);
        local = parameters.NewVector();
        change = parameters.NewVector();
        if (options.Compression != CompressionSpec.None)
        {
            parameters.Read(local);
            copies = new PublicCopies(options.Compression, options.Seed, local);
        }

        exchange = new NeighbourExchange(Group, neighbours, copies?.Capacity ?? checked(parameters.Length * sizeof(float)));
    }

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) =>
    [
        .. base.State(model),
        StateTensor.OfNumber("gossip.steps", "", steps, Placement.Whole(), restored => steps = restored),
        .. copies?.State(Rank, WorldSize, parameters!) ?? [],
    ];

    /// <inheritdoc/>
    protected internal override void OnRestored(nn.Module model, IReadOnlySet<string> names)
    {
        base.OnRestored(model, names);
        replicasDiffer = true;
        // If any rank lacks its public copies, as after a lost rank, its neighbours' weighted sums are invalid too.
        bool hasCopies = names.Any(static name => name.StartsWith(StateTensor.NameOf(PublicCopies.Kind), StringComparison.Ordinal));
        if (copies is null || ValueCollectives.AllTrue(Group, hasCopies)) return;

        // New copies must be equal on all ranks. The parameters are not, if the checkpoint has the same ranks but no copies.
        parameters!.Read(local);
        Group.Broadcast(local.AsSpan());
        copies.Reset(local);
    }

    /// <inheritdoc/>
    protected internal override void ClearStopRequest() => exchange!.ClearStopRequest();

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        ThrowIfLost();
        if (step.StopRequested) exchange!.RequestStop(steps);
        bool stop = exchange!.StopsAfter(steps);
        // D-PSGD sends the parameters from before the update, so the transfer overlaps with the passes.
        if (copies is null) StartSendingParameters();

        if (step.HasSamples) lastOutcome = step.BackwardMeasured(step.ScaleOfOwn);
        else step.JoinOtherPasses();
        step.Update(lastOutcome);
        replicasDiffer = true;
        SynchronizeAfterUpdate(MixWithNeighbours);
        return lastOutcome with { Stop = stop };
    }

    private void StartSendingParameters()
    {
        using var timer = TimeCommunication();
        parameters!.Read(local);
        MemoryMarshal.AsBytes(local.AsSpan()).CopyTo(exchange!.Payload);
        exchange.Start(local.Length * sizeof(float), steps);
    }

    private void MixWithNeighbours()
    {
        using var timer = TimeCommunication();
        if (copies is null) ComputeGossipChange();
        else ComputeCompressedGossipChange(copies);
        parameters!.Add(change);
        CopyMastersToModel();
        steps++;
        if (history.IsDue(steps)) history.Add(steps, MeasureConsensusDistance());
    }

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        ThrowIfLost();
        exchange!.ClearStopRequest();
        if (!replicasDiffer) return;
        using var timer = TimeCommunication();
        ConsensusDistance = MeasureConsensusDistance();
        // The measurement has left the exact mean in change, and that mean becomes the final model.
        parameters!.Write(change);
        CopyMastersToModel();
        replicasDiffer = false;
    }

    /// <summary>Waits for the neighbours' parameters, and computes the change Σ_j W_ij (x_j - x_i), adding in rank order.</summary>
    private void ComputeGossipChange()
    {
        exchange!.Finish(steps);
        change.AsSpan().Clear();
        double sumOfNeighbourWeights = 0;
        for (int i = 0; i < neighbours.Count; i++)
        {
            ReadOnlySpan<float> neighbourParameters = MemoryMarshal.Cast<byte, float>(exchange.Received(i));
            double weight = Mixing[Rank, neighbours[i]];
            sumOfNeighbourWeights += weight;
            TensorPrimitives.MultiplyAdd(neighbourParameters, (float)weight, change, change);
        }

        TensorPrimitives.MultiplyAdd(local, (float)-sumOfNeighbourWeights, change, change);
    }

    /// <summary>Exchanges compressed differences with the neighbours, and computes CHOCO-SGD's change.</summary>
    private void ComputeCompressedGossipChange(PublicCopies copies)
    {
        parameters!.Read(local);
        int length = copies.EncodeDifference(local, Mixing[Rank, Rank], exchange!.Payload);
        exchange.Start(length, steps);
        exchange.Finish(steps);
        for (int i = 0; i < neighbours.Count; i++) copies.AddToWeightedSum(exchange.Received(i), Mixing[Rank, neighbours[i]]);
        copies.ComputeChange(options.ConsensusStep, change);
    }

    /// <summary>Returns √(1/n Σ_i ‖x_i - x̄‖²) and leaves x̄ in <see cref="change"/>, bitwise the same on all ranks. Collective.</summary>
    private double MeasureConsensusDistance()
    {
        parameters!.Read(local);
        local.CopyTo(change, 0);
        Group.AllReduce(change.AsSpan(), ReduceOperation.Average);
        double distance = TensorPrimitives.Distance(local, change);
        double meanSquare = ValueCollectives.AllReduce(Group, distance * distance, ReduceOperation.Average);
        return Math.Sqrt(meanSquare);
    }
}
