using System.Runtime.InteropServices;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Membership;
using Skein.Collectives.Primitives;
using Skein.Training.Compression;
using Skein.Training.Data;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Gossip.Push;
using static TorchSharp.torch;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Training;

/// <summary>
/// Asynchronous stochastic gradient push (Assran et al. 2019, algorithm 1, with overlap). Every rank has its own optimizer, parameters x
/// and push-sum weight w. After each step it sends half of both to one peer in the background, adds what it has received, and computes the
/// next gradients at x / w. Ranks wait for each other only to validate, to save and to finish, and then average their models exactly.
/// </summary>
/// <remarks>
/// Under a <see cref="Trainer"/>, each rank takes its next part of a global batch from a queue on rank 0, so faster ranks train more, and
/// steps and schedules count the whole job's batches. A step's loss covers only this rank's samples, before the update. Checkpoints hold
/// the mean model and rank 0's optimizer. Use one instance per process. Not deterministic. Not thread-safe.
/// <para>The ranks have no process group. Their collectives are <em>rounds</em>, in which each rank sends a message to rank 0 and waits for
/// its answer.</para>
/// <para>The weight w starts at 1. A rank skips sending while its previous message is in flight or w is below 0.4, and sends between its
/// steps when w reaches 1.5. While w is below 1, it defers a part of each update until more weight arrives; in the paper, such a rank takes
/// oversized steps. An undelivered message returns to its sender, so Σx and Σw are conserved, and the mean model is Σx / Σw.</para>
/// <para>Training survives the failure of any rank except rank 0, and drops a rank that makes no progress for the timeout. A failed rank's
/// x and w are lost, so the others rescale theirs to w = 1. <see cref="Rank"/> and <see cref="WorldSize"/> count the ranks that were alive
/// at the latest synchronization.</para>
/// <para>A restarted rank rejoins the first fit at rank 0's step, with rank 0's model and half of its x and w, and with a fresh optimizer.
/// It replaces any earlier process of that rank, even a hung one. With a Redis store, a rank that is too late to rejoin waits until the
/// timeout.</para>
/// <para>
/// Freeze parameters before the first fit.
/// </para>
/// </remarks>
public sealed partial class GossipPush : Strategy
{
    // A longer sum takes several rounds, because a frame's length is limited.
    private const int MaxValuesPerRound = 1 << 17;

    private readonly PushNetwork network;
    private readonly GossipOptions options;
    private nn.Module? model;
    private FlatParameters? parameters;
    // Holds x and w (mixer.Sum), and exchanges them with the peers.
    private PushMixer? mixer;

    // Collectives through rank 0. On rank 0, server is the same object; on the other ranks, server is null.
    private PeerExchange? peerExchange;
    private PeerExchangeServer? server;
    private ModelBroadcast? broadcast;

    // Flat vectors of the model's size: this rank's parameters x / w, and the optimizer's latest update.
    private float[] estimate = [];
    private float[] change = [];

    // The ranks that were alive at the latest synchronization, and at the start of the latest fit.
    private int[] aliveRanks;
    private int[] workerRanks;
    private StepOutcome lastOutcome;

    // The job's step at which this rank has begun the latest fit.
    private long firstStep;
    // Whether this rank has restarted and rank 0 has admitted it to the running fit, but it has not stepped yet.
    private bool isRejoining;
    private bool isCustomLoop;
    // Whether this rank has stepped since the last exact average.
    private bool hasUpdates;
    private volatile bool isTraining;

    private GossipPush(PushNetwork network, GossipOptions options)
    {
        this.network = network;
        this.options = options;
        aliveRanks = workerRanks = [.. Enumerable.Range(0, network.WorldSize)];
        network.PeerLost += LogLostPeer;
        AveragesParameters = true;
        Others = new Peers(this);
        Queue = new StepQueue(this);
    }

    /// <inheritdoc/>
    public override int Rank => Array.IndexOf(aliveRanks, network.Rank);

    /// <inheritdoc/>
    public override int WorldSize => aliveRanks.Length;

    /// <summary>The bytes that this rank has pushed to others.</summary>
    public long BytesSent => mixer?.BytesSent ?? 0;

    /// <summary>
    /// The RMS distance of the ranks' parameters (each divided by its push-sum weight) from their mean before the latest exact average,
    /// as at the end of a fit; NaN until then.
    /// </summary>
    public double ConsensusDistance { get; private set; } = double.NaN;

    /// <summary>
    /// The sum of the push-sum weights at the latest exact average, which equals the world size if no rank failed; NaN until then.
    /// </summary>
    public double Weight { get; private set; } = double.NaN;

    /// <summary>The number of times a failed rank has rejoined. Counted on rank 0; always 0 on other ranks.</summary>
    public int Restarts => server?.Restarts ?? 0;

    internal RankMembership Membership => network.Membership;

    /// <summary>
    /// Joins the job described by the process group options in <paramref name="place"/> and returns the strategy, without waiting for the
    /// other ranks.
    /// </summary>
    /// <exception cref="ArgumentException">The topology is impossible for this number of ranks, or an option is out of range.</exception>
    /// <exception cref="SkeinException">The store was not reached, or this process cannot listen.</exception>
    public static async Task<GossipPush> JoinAsync(
        ProcessGroupOptions place, GossipOptions? options = null, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(place);
        options ??= new GossipOptions { Topology = GossipTopology.Parse("exponential") };
        options.Validate(place.WorldSize);
        if (options.Compression != CompressionSpec.None)
        {
            throw new ArgumentException(
                $"the compression is {options.Compression}, but stochastic gradient push does not support compression: use none");
        }

        RankMembership membership = await RankMembership.JoinAsync(place, cancellationToken).ConfigureAwait(false);
        return new GossipPush(new PushNetwork(membership), options);
    }

    /// <summary>
    /// On the first call, waits for all ranks, checks that their models match, and broadcasts rank 0's parameters and buffers. A restarted
    /// rank instead waits until rank 0 admits it after its next step.
    /// </summary>
    /// <exception cref="InvalidOperationException">The ranks' models differ.</exception>
    /// <exception cref="RendezvousException">This rank restarted after training had ended.</exception>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (this.model is not null)
        {
            ResetPushSumFromModel();
            return;
        }

        VectorLimit.CheckTrainable(model, "push gossip", VectorLimit.MaxLength / sizeof(float));
        parameters = new FlatParameters(model, OptimizedOf);
        estimate = parameters.NewVector();
        change = parameters.NewVector();
        mixer = new PushMixer(network, options, parameters.Length);
        int maxMessageLength = Math.Max(mixer.MaximumLength, ModelHandshake.MaximumLength(model));
        maxMessageLength = Math.Max(maxMessageLength, (MaxValuesPerRound + network.WorldSize) * sizeof(double));
        server = network.Rank == 0 ? new PeerExchangeServer(network, maxMessageLength) : null;
        peerExchange = server ?? (PeerExchange)PeerExchangeClient.JoinAsync(network, maxMessageLength, CancellationToken.None).Block();
        broadcast = new ModelBroadcast(network, peerExchange);
        (firstStep, double weight) = ModelHandshake.Join(peerExchange, broadcast, model);
        parameters.Read(estimate);
        mixer.Sum.Reset(estimate, weight);
        // The other ranks wait for an admitted rank at the end of the fit, even if no step is left for it.
        if (firstStep > 0) isTraining = isRejoining = true;
        this.model = model;
    }

    /// <inheritdoc/>
    internal override FitStart StartFit(TrainingPosition at, DistributedSampler sampler)
    {
        // A rejoining rank knows rank 0's total step count, which includes any steps before a resumed checkpoint.
        if (isRejoining) return new FitStart(at, at.After(firstStep - at.TotalSteps, sampler));
        firstStep = at.TotalSteps;
        workerRanks = aliveRanks;
        return new FitStart(at, at);
    }

    /// <inheritdoc/>
    protected internal override void OnRestored(nn.Module model, IReadOnlySet<string> names)
    {
        if (isRejoining)
        {
            throw new InvalidOperationException(
                $"cannot restore state on rank {network.Rank}: it has rejoined a running fit and already received the model from rank 0");
        }

        base.OnRestored(model, names);
        ResetPushSumFromModel();
    }

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        isTraining = true;
        isRejoining = false;
        isCustomLoop = step.Batch is null;
        peerExchange!.ThrowIfLost();
        // A trainer takes its samples from rank 0's queue, which also brings the ranks to a common step to save or stop. Without the queue,
        // such requests are sent to all ranks at once.
        bool usesQueue = !isCustomLoop && !peerExchange.SetupsDiffer;
        if (step.StopRequested && !usesQueue) peerExchange.Request(step.Batch?.Requests ?? ControlRequests.Cancel);

        if (step.HasSamples) lastOutcome = step.BackwardMeasured(step.ScaleOfOwn);
        bool stop = step.StopRequested || peerExchange.Requests != ControlRequests.None;
        UpdateAndPush(step);

        using var timer = TimeCommunication();
        peerExchange.ReportProgress();
        // With the queue, rank 0 instead admits restarted ranks when it takes its next chunk.
        if (!usesQueue && server is { HasRejoinRequest: true })
        {
            AdmitRestartedRanks(step.Position is { } position ? position.TotalSteps + 1 : StartedSteps);
        }

        return lastOutcome with { Stop = stop };
    }

    /// <summary>Runs the optimizer, adds its update to x, pushes half of x and w to a peer, and sets the parameters to x / w.</summary>
    private void UpdateAndPush(TrainingStep step)
    {
        // The optimizer changes the model in place, so its update is the difference between the parameters after and before.
        using (TimeCommunication()) parameters!.Read(estimate);
        step.Update(lastOutcome);

        using var timer = TimeCommunication();
        parameters.Read(change);
        TensorPrimitives.Subtract(change, estimate, change);
        mixer!.Mix(change, estimate);
        hasUpdates = true;
        parameters.Write(estimate);
        CopyMastersToModel();
    }

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        if (!isTraining) return;
        EndAdmission();
        AverageModels();
        mixer!.Pause(peerExchange!);
        peerExchange!.SetupsDiffer = false;
        isTraining = false;
    }

    private void AdmitRestartedRanks(long step) =>
        server!.AdmitRestartedRanks((peer, fingerprint) => AnswerRejoinRequest(peer, fingerprint, step));

    /// <summary>Makes rank 0 refuse restarted ranks from now on.</summary>
    private void EndAdmission()
    {
        isRejoining = false;
        server?.CloseAdmission(ModelHandshake.EncodeTooLate(
            "this rank rejoined too late: rank 0 has already finished its first fit, and the other ranks continue without it"));
    }

    /// <summary>Waits for the other ranks, and sets the model to the exact mean. Collective.</summary>
    private void AverageModels()
    {
        using var timer = TimeCommunication();
        if (!TryAverage()) return;
        parameters!.Write(estimate);
        CopyMastersToModel();
    }

    /// <summary>
    /// Leaves the ranks' mean in <see cref="estimate"/>. Returns false if no rank has stepped since the last average. Collective.
    /// </summary>
    private bool TryAverage()
    {
        int anyRankHasUpdates = peerExchange!.AllReduceFlags("a pause of training", hasUpdates ? 1 : 0);
        if (anyRankHasUpdates == 0) return false;
        FinalAverage average = mixer!.Average(peerExchange, broadcast!, estimate);
        ConsensusDistance = average.Distance;
        Weight = average.Weight;
        aliveRanks = average.Participants;
        hasUpdates = false;
        return true;
    }

    /// <inheritdoc/>
    protected override void BroadcastBuffers()
    {
        ThrowIfRejoining();
        Tensor[] buffers = [.. model!.buffers()];
        if (buffers.Length == 0) return;
        TensorBytes.Write(buffers, broadcast!.Run("the broadcast of rank 0's buffers", () => TensorBytes.Read(buffers)));
    }

    /// <inheritdoc/>
    protected internal override void Sum(Span<double> values)
    {
        ThrowIfRejoining();
        for (int start = 0; start < values.Length; start += MaxValuesPerRound)
        {
            SumInOneRound(values.Slice(start, Math.Min(MaxValuesPerRound, values.Length - start)));
        }
    }

    /// <inheritdoc/>
    protected override double[][] GatherValues(ReadOnlySpan<double> values)
    {
        // Each rank fills its own row of a sum. A row starts with 1, so that a lost rank's row of zeros can be recognized.
        double[] marked = [1, .. values];
        var all = new double[network.WorldSize * marked.Length];
        marked.CopyTo(all, network.Rank * marked.Length);
        Sum(all);
        return [.. all.Chunk(marked.Length).Where(static row => row[0] > 0).Select(static row => row[1..])];
    }

    private void SumInOneRound(Span<double> values)
    {
        int length = values.Length;
        byte[] answer = peerExchange!.RunRound("a sum", MemoryMarshal.AsBytes(values).ToArray(), all =>
        {
            var total = new double[length];
            foreach (byte[] bytes in all.OfType<byte[]>()) TensorPrimitives.Add(total, MemoryMarshal.Cast<byte, double>(bytes), total);
            // The answer has one byte for each rank, which says whether it is alive, and then the sum.
            return [.. all.Select(static bytes => (byte)(bytes is null ? 0 : 1)), .. MemoryMarshal.AsBytes(total.AsSpan())];
        });
        MemoryMarshal.Cast<byte, double>(answer.AsSpan(network.WorldSize)).CopyTo(values);
        // Before the first fit, no rank is removed, because any rank may still rejoin that fit.
        if (isTraining || StartedSteps > 0) aliveRanks = [.. Enumerable.Range(0, network.WorldSize).Where(rank => answer[rank] != 0)];
    }

    /// <inheritdoc/>
    protected override async ValueTask OnLeaveAsync()
    {
        // The other ranks need rank 0 until they finish, even if its custom training loop has ended without completing the strategy.
        if (isTraining && isCustomLoop && server is not null) WaitForOthers();
        isTraining = false;
        network.PeerLost -= LogLostPeer;
        if (mixer is not null) await mixer.StopPushingAsync().ConfigureAwait(false);
        if (peerExchange is not null) await peerExchange.DisposeAsync().ConfigureAwait(false);
        if (broadcast is not null) await broadcast.DisposeAsync().ConfigureAwait(false);
        await network.DisposeAsync().ConfigureAwait(false);
    }

    private void WaitForOthers()
    {
        try
        {
            EndAdmission();
            TryAverage();
        }
        catch (SkeinException error)
        {
            network.Options.Logger.LogWarning("rank 0 is exiting without waiting for the other ranks: {Message}", error.Message);
        }
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) mixer?.Dispose();
        base.Dispose(disposing);
    }

    /// <summary>Between two fits, restarts the push-sum from the model's current values, which are the same on all ranks.</summary>
    private void ResetPushSumFromModel()
    {
        if (!parameters!.AreThoseOf(model!))
        {
            throw new InvalidOperationException(
                "the set of trainable parameters changed after the model was attached, which stochastic gradient push does not support: "
                + "freeze or unfreeze parameters before the first fit");
        }

        if (isTraining) return;
        parameters.Read(estimate);
        mixer!.Sum.Reset(estimate);
    }

    private (byte[] Answer, bool Admitted) AnswerRejoinRequest(int peer, byte[] fingerprint, long step)
    {
        (byte[] answer, bool admitted) =
            ModelHandshake.AnswerRejoinRequest(model!, peer, fingerprint, () => new Admission(step, mixer!.Sum.GiveHalf()));
        if (admitted) network.Options.Logger.LogWarning("rank {Peer} rejoined at step {Step}", peer, step + 1);
        return (answer, admitted);
    }

    /// <summary>
    /// Throws if this rank has rejoined a fit but has not stepped yet. The other ranks would mistake its collective for a different one.
    /// </summary>
    private void ThrowIfRejoining()
    {
        if (isRejoining)
        {
            throw new InvalidOperationException(
                $"rank {network.Rank} has rejoined a running fit, so its program must call Fit before any other use of the strategy");
        }
    }

    private void LogLostPeer(int peer)
    {
        if (!isTraining || network.Rank != 0) return;
        network.Options.Logger.LogWarning("rank {Peer} was lost{Reason}; training continues without it", peer, network.ReasonOf(peer));
    }
}
