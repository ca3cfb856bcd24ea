using System.Diagnostics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Microsoft.Extensions.Logging;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Training.Compression;
using Skein.Training.Data;
using static TorchSharp.torch;
using LeavingReason = Skein.Collectives.Rendezvous.LeavingReason;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Training;

/// <summary>
/// Asynchronous stochastic gradient push (Assran et al. 2019, algorithm 1, with overlap). Every rank has its own optimizer, parameters x
/// and push-sum weight w. After each step it sends half of both to one peer in the background, adds what it has received, and computes the
/// next gradients at x / w. Ranks never wait for each other during training.
/// </summary>
/// <remarks>
/// Training survives the failure of any rank except rank 0, which coordinates the final average; a failed rank's x and w are lost. A
/// restarted rank rejoins the first fit at rank 0's step, with rank 0's model and half of its x and w (which preserves the sums), and with
/// a fresh optimizer. After a fit, <see cref="Rank"/> and <see cref="WorldSize"/> count only the ranks that finished, which all have the
/// same parameters. A step's loss covers only this rank's samples, before the update. Use one instance per process. Checkpoints do not
/// block: they hold rank 0's x / w, optimizer and step, and all ranks resume from them with w = 1. Not deterministic. Not thread-safe.
/// <para>The weight w starts at 1. A rank scales its optimizer's update by w before adding it to x; the paper omits this factor, without
/// which a rank with little weight takes oversized steps. A rank skips sending while its previous message is in flight or w is below 0.75.
/// An undelivered message returns to its sender, so Σx and Σw are conserved, and the final model is Σx / Σw.</para>
/// <para>After a failure, ranks send to their next surviving neighbour. To make up for lost weight, a rank whose w stays below 0.75 for at
/// least 16 steps and one second rescales x and w so that w = 1. A restarted rank replaces any earlier process of that rank, even a hung
/// one. With a Redis store, a rank that is too late to rejoin waits until the timeout.</para>
/// </remarks>
public sealed class GossipPush : Strategy
{
    // While nobody is lost, a low weight passes: the rest of the mass is somewhere, and comes.
    private const int MostStepsWithLittle = 16;
    private static readonly TimeSpan LongestWithLittle = TimeSpan.FromSeconds(1);

    private readonly PushNetwork network;
    private readonly GossipOptions options;
    private readonly IReadOnlyList<int> neighbours;
    private nn.Module? model;
    private FlatParameters? parameters;
    private PushSum? sum;
    private PushReceiver? receiver;
    private PushSender? sender;
    private Meeting? meeting;
    private MeetingHost? host;
    private float[] own = [];
    private float[] change = [];
    private int[] finished;
    private StepOutcome last;
    private long steps;
    private long beganAt;
    private int stepsWithLittle;
    private long littleSince;
    private bool comesBack;
    private bool isOwnLoop;
    private volatile bool training;
    private volatile bool anyLost;

    private GossipPush(PushNetwork network, GossipOptions options)
    {
        this.network = network;
        this.options = options;
        neighbours = options.Topology.Neighbours(network.WorldSize, options.Seed)[network.Rank];
        finished = [.. Enumerable.Range(0, network.WorldSize)];
        network.PeerLost += Report;
        AveragesParameters = true;
        Others = new Peers(this);
    }

    /// <inheritdoc/>
    public override int Rank => Array.IndexOf(finished, network.Rank);

    /// <inheritdoc/>
    public override int WorldSize => finished.Length;

    /// <summary>The bytes that this rank has pushed to others.</summary>
    public long BytesSent => sender?.BytesSent ?? 0;

    /// <summary>
    /// The RMS distance of the ranks' parameters (each divided by its push-sum weight) from their mean at the end of the last fit; NaN
    /// until a fit has ended.
    /// </summary>
    public double ConsensusDistance { get; private set; } = double.NaN;

    /// <summary>
    /// The sum of the push-sum weights at the end of the last fit, which equals the world size if no rank failed; NaN until then.
    /// </summary>
    public double Weight { get; private set; } = double.NaN;

    /// <summary>The number of times a failed rank has rejoined. Counted on rank 0; always 0 on other ranks.</summary>
    public int Restarts => host?.Restarts ?? 0;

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

        return new GossipPush(new PushNetwork(await RankMembership.JoinAsync(place, cancellationToken).ConfigureAwait(false)), options);
    }

    /// <summary>
    /// On the first call, waits for all ranks, checks that their models match, and broadcasts rank 0's parameters and buffers. A restarted
    /// rank instead waits until rank 0 admits it after its next step.
    /// </summary>
    /// <exception cref="InvalidOperationException">The ranks' models differ.</exception>
    /// <exception cref="RendezvousException">This rank came back when training had ended.</exception>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (this.model is not null)
        {
            TakeChanges();
            return;
        }

        parameters = new FlatParameters(model, OptimizedOf);
        own = parameters.NewVector();
        change = parameters.NewVector();
        sum = new PushSum(own);
        receiver = new PushReceiver(network, sum);
        sender = new PushSender(network, sum, step => options.Topology.OutNeighbour(network.Rank, step, network.WorldSize, neighbours));
        int longest = Math.Max(FinalAverage.MaximumLength(parameters.Length, network.WorldSize), ModelState.MaximumLength(model));
        longest = Math.Max(longest, checked((1 << 20) + (network.WorldSize * network.WorldSize * Unsafe.SizeOf<Delivery>())));
        network.Accept(ConnectionPurpose.Gossip, receiver.ServeAsync);
        host = network.Rank == 0 ? new MeetingHost(network, longest) : null;
        meeting = host ?? (Meeting)MeetingGuest.JoinAsync(network, longest, CancellationToken.None).Block();
        (steps, double weight) = ModelState.Unify(meeting, model);
        parameters.Read(own);
        sum.Begin(own, weight);
        // The others wait for who was let in at the end, even when no step is left.
        if (steps > 0) training = comesBack = anyLost = true;
        this.model = model;
    }

    /// <inheritdoc/>
    protected internal override FitStart StartFit(TrainingPosition at, DistributedSampler sampler)
    {
        // Who comes back is told rank 0's step from the beginning of the training, which may have gone on from a checkpoint.
        if (!comesBack) beganAt = steps - at.TotalSteps;
        meeting?.ForgetFinish();
        return new FitStart(at, at.After(comesBack ? steps - at.TotalSteps : 0, sampler));
    }

    /// <inheritdoc/>
    protected internal override void OnRestored(nn.Module model, IReadOnlySet<string> names)
    {
        if (comesBack)
        {
            throw new InvalidOperationException(
                $"cannot restore state on rank {network.Rank}: it has rejoined a running fit and already received the model from rank 0");
        }

        base.OnRestored(model, names);
        TakeChanges();
    }

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        training = true;
        comesBack = false;
        isOwnLoop = step.Batch is null;
        meeting!.ThrowIfLost();
        if (step.StopRequested) meeting.Request(step.Batch?.Requests ?? ControlRequests.Cancel);
        if (step.HasSamples) last = step.Backward(step.ScaleOfOwn);
        bool stop = meeting.Requests != ControlRequests.None;
        long start = Stopwatch.GetTimestamp();
        parameters!.Read(own);
        CommunicationTime += Stopwatch.GetElapsedTime(start);
        step.Update(last);
        start = Stopwatch.GetTimestamp();
        parameters.Read(change);
        TensorPrimitives.Subtract(change, own, change);
        sum!.Step(change);
        if (network.WorldSize > 1) sender!.Push(steps);
        steps++;
        if (anyLost) TakeCareOfLittle();
        sum.Fold(own);
        parameters.Write(own);
        GiveParameters();
        if (host is { IsAsked: true }) host.Admit(Welcome);
        CommunicationTime += Stopwatch.GetElapsedTime(start);
        return last with { Stop = stop };
    }

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        if (!training) return;
        long start = Stopwatch.GetTimestamp();
        AverageAll();
        parameters!.Write(own);
        GiveParameters();
        sum!.Begin(own);
        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }

    /// <summary>Leaves the mean of those that finish in <see cref="own"/>.</summary>
    private void AverageAll()
    {
        comesBack = false;
        host?.Close(ModelState.TooLate(
            "this rank rejoined too late: rank 0 has already finished its first fit, and the other ranks continue without it"));
        sender!.Drain();
        WaitForMessages();
        meeting!.ForgetStop();
        double weight = sum!.TakeAll(own);
        byte[] answer = meeting.Round("the final average", FinalAverage.Encode(own, weight), all => FinalAverage.Answer(all, own.Length));
        FinalAverage average = FinalAverage.Decode(answer, own.Length, network.WorldSize);
        training = false;
        (ConsensusDistance, Weight, finished) = (average.Distance, average.Weight, average.Finished);
        average.Mean.CopyTo(own, 0);
    }

    /// <inheritdoc/>
    protected override void BroadcastBuffers()
    {
        CheckFitted();
        Tensor[] buffers = [.. model!.buffers()];
        if (buffers.Length == 0) return;
        TensorBytes.Write(buffers, meeting!.Round("the broadcast of rank 0's buffers", [], _ => TensorBytes.Read(buffers)));
    }

    /// <inheritdoc/>
    protected internal override void Sum(Span<double> values)
    {
        CheckFitted();
        int length = values.Length;
        byte[] answer = meeting!.Round("a sum", MemoryMarshal.AsBytes(values).ToArray(), all =>
        {
            var total = new double[length];
            foreach (byte[] bytes in all.OfType<byte[]>()) TensorPrimitives.Add(total, MemoryMarshal.Cast<byte, double>(bytes), total);
            return MemoryMarshal.AsBytes(total.AsSpan()).ToArray();
        });
        MemoryMarshal.Cast<byte, double>(answer).CopyTo(values);
    }

    /// <inheritdoc/>
    protected override double[][] GatherValues(ReadOnlySpan<double> values)
    {
        // Ranks that were lost have left zeros, also in front.
        double[][] all = base.GatherValues([1, .. values]);
        return [.. all.Where(static row => row[0] > 0).Select(static row => row[1..])];
    }

    /// <inheritdoc/>
    protected override async ValueTask OnLeaveAsync()
    {
        // The others need rank 0 until they are done, also where its own loop has ended without a word.
        if (training && isOwnLoop && host is not null) WaitForOthers();
        training = false;
        network.PeerLost -= Report;
        if (sender is not null) await sender.DisposeAsync().ConfigureAwait(false);
        if (meeting is not null) await meeting.DisposeAsync().ConfigureAwait(false);
        await network.DisposeAsync().ConfigureAwait(false);
    }

    private void WaitForOthers()
    {
        try
        {
            AverageAll();
        }
        catch (SkeinException error)
        {
            network.Options.Logger.LogWarning("rank 0 is exiting without waiting for the other ranks: {Message}", error.Message);
        }
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) receiver?.Dispose();
        base.Dispose(disposing);
    }

    /// <summary>Values that were put into the model between two fits become x, on all ranks the same.</summary>
    private void TakeChanges()
    {
        if (!parameters!.AreThoseOf(model!))
        {
            throw new InvalidOperationException(
                "the set of trainable parameters changed after the model was attached, which stochastic gradient push does not support: "
                + "freeze or unfreeze parameters before the first fit");
        }

        if (training) return;
        parameters.Read(own);
        sum!.Begin(own);
    }

    private (byte[] Answer, bool Admitted) Welcome(int peer, byte[] fingerprint)
    {
        (byte[] answer, bool admitted) =
            ModelState.Welcome(model!, peer, fingerprint, () => new Admission(steps - beganAt, sum!.GiveHalf()));
        if (admitted) network.Options.Logger.LogWarning("rank {Peer} rejoined at step {Step}", peer, steps + 1);
        return (answer, admitted);
    }

    /// <summary>
    /// Throws if this rank came back into a fit and has not taken part in it yet: the others would take what it brings to a round now for
    /// something else.
    /// </summary>
    private void CheckFitted()
    {
        if (comesBack)
        {
            throw new InvalidOperationException(
                $"rank {network.Rank} has rejoined a running fit, so its program must call Fit before any other use of the strategy");
        }
    }

    /// <summary>Those who were lost may have taken so much that no one who is left has enough to share.</summary>
    private void TakeCareOfLittle()
    {
        if (sum!.Weight >= PushSum.LeastToShare) stepsWithLittle = 0;
        else if (stepsWithLittle++ == 0) littleSince = Stopwatch.GetTimestamp();
        if (stepsWithLittle < MostStepsWithLittle || Stopwatch.GetElapsedTime(littleSince) < LongestWithLittle) return;
        sum.Rescale();
        stepsWithLittle = 0;
    }

    /// <summary>All stop pushing, and each takes in what the others say they have sent to it.</summary>
    private void WaitForMessages()
    {
        int peers = network.WorldSize;
        byte[] answer = meeting!.Round("the end of training", MemoryMarshal.AsBytes(sender!.Delivered).ToArray(), all =>
        {
            var table = new Delivery[peers * peers];
            for (int peer = 0; peer < peers; peer++)
            {
                if (all[peer] is { } bytes) MemoryMarshal.Cast<byte, Delivery>(bytes).CopyTo(table.AsSpan(peer * peers, peers));
            }

            return MemoryMarshal.AsBytes(table.AsSpan()).ToArray();
        });
        ReadOnlySpan<Delivery> table = MemoryMarshal.Cast<byte, Delivery>(answer);
        for (int peer = 0; peer < peers; peer++)
        {
            Delivery here = table[(peer * peers) + network.Rank];
            // What went to a process of this rank that was lost will not come.
            if (here.Incarnation == network.Incarnation) receiver!.WaitFor(peer, here.Count);
        }
    }

    private void Report(int peer)
    {
        anyLost = true;
        if (!training || network.Rank != 0) return;
        network.Options.Logger.LogWarning("rank {Peer} was lost{Reason}; training continues without it", peer, network.ReasonOf(peer));
    }

    /// <summary>The others, with whom this rank has no step in common.</summary>
    private sealed class Peers(GossipPush push) : IOtherRanks
    {
        public IReadOnlyList<ProcessGroup> Groups => [];

        public string? Difference(string[] facts) => null;

        public void ExplainLeaving(Exception? error) =>
            push.meeting?.ExplainLeaving(error is null ? "" : LeavingReason.Of(error, push.network.Options.Secret));

        // Who comes back into a fit has missed this round, and needs no checkpoint.
        public long OfFirst(long own) =>
            push.comesBack ? own : new FrameReader(push.meeting!.Round(
                "a broadcast from rank 0", [], _ => BitConverter.GetBytes(own))).ReadInt64();

        public ControlRequests OfAny(ControlRequests own)
        {
            push.meeting!.Request(own);
            return push.meeting.TakeRequests();
        }
    }
}
