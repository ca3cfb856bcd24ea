using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Collectives.Connections;
using Skein.Collectives.Primitives;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// Mixes one rank's parameters with those of the other ranks in stochastic gradient push. <see cref="Mix"/> does so approximately, with one
/// asynchronous push per step. <see cref="Average"/> does so exactly, when all ranks synchronize. Not thread-safe.
/// </summary>
/// <remarks>
/// Each rank has a vector x and a weight w, together called its "mass", and its parameters are x / w (see <see cref="PushSum"/>). A "push"
/// sends half of the mass to a neighbour. The exact mean is Σx / Σw over all ranks, which rank 0 computes.
/// </remarks>
internal sealed class PushMixer : IDisposable
{
    private const string Averaging = "the average of the models";

    private readonly PushNetwork network;
    private readonly PushReceiver receiver;
    private readonly PushSender sender;
    private bool hasLostMass;

    /// <summary>Accepts the other ranks' pushes of <paramref name="length"/> parameters from now on.</summary>
    public PushMixer(PushNetwork network, GossipOptions options, int length)
    {
        this.network = network;
        IReadOnlyList<int> neighbours = options.Topology.Neighbours(network.WorldSize, options.Seed)[network.Rank];
        Sum = new PushSum(new float[length]);
        sender = new PushSender(network, Sum, step => options.Topology.OutNeighbour(network.Rank, step, network.WorldSize, neighbours));
        receiver = new PushReceiver(network, Sum, sender);
        network.PeerLost += _ => Volatile.Write(ref hasLostMass, true);
        network.Accept(ConnectionPurpose.Gossip, receiver.ServeAsync);
    }

    public PushSum Sum { get; }

    public long BytesSent => sender.BytesSent;

    /// <summary>The maximum length in bytes of a message that <see cref="Average"/> exchanges with rank 0.</summary>
    public int MaximumLength => Math.Max(
        FinalAverage.MaximumLength(Sum.Length, network.WorldSize),
        checked(network.WorldSize * Unsafe.SizeOf<Delivery>()));

    /// <summary>Adds the optimizer's update, starts a push, and writes the parameters for the next step.</summary>
    public void Mix(ReadOnlySpan<float> update, Span<float> parameters)
    {
        RescaleIfPeerWasLost();
        Sum.AddUpdate(update);
        if (network.WorldSize > 1) sender.Push();
        Sum.ComputeEstimate(parameters);
    }

    /// <summary>Writes the exact mean of the living ranks into the parameters. All ranks continue from it with w = 1. Collective.</summary>
    public FinalAverage Average(PeerExchange peerExchange, ModelBroadcast broadcast, Span<float> parameters)
    {
        // 1. Stop pushing, and wait until no mass is in flight.
        Pause(peerExchange);
        WaitForMessages(peerExchange);
        RescaleIfPeerWasLost();
        peerExchange.ClearStopRequest();
        // If rank 0 is lost in the next rounds, this estimate is the model to save.
        Sum.ComputeEstimate(parameters);
        // 2. Rank 0 sums the mass of all ranks, and broadcasts the mean.
        List<FinalAverage> slices = AverageSlices(peerExchange);
        byte[] answer = broadcast.Run(Averaging, () => FinalAverage.EncodeResult(slices));
        FinalAverage average = FinalAverage.DecodeResult(answer, Sum.Length, network.WorldSize);
        // 3. Restart from the mean.
        average.Mean.CopyTo(parameters);
        Sum.Reset(parameters);
        return average;
    }

    /// <summary>
    /// Allows "relays" before this rank's next step: pushes without a step, which pass on mass that has piled up at a slow rank. The
    /// parameters must not be replaced afterwards.
    /// </summary>
    public void AllowRelays()
    {
        // Rescaling must precede any relay. Afterwards it would also make up for mass that was merely sent away.
        RescaleIfPeerWasLost();
        sender.AllowRelays();
    }

    /// <summary>Waits for the message that is in flight, and sends no other until the next step.</summary>
    public void Pause(PeerExchange peerExchange)
    {
        Task sending = sender.Pause();
        while (!sending.IsCompleted)
        {
            peerExchange.ReportProgress();
            network.WaitBriefly(sending);
        }

        sending.Block();
    }

    public ValueTask StopPushingAsync() => sender.DisposeAsync();

    /// <summary>Stops receiving.</summary>
    public void Dispose() => receiver.Dispose();

    private void RescaleIfPeerWasLost()
    {
        if (Interlocked.Exchange(ref hasLostMass, false)) Sum.Rescale();
    }

    /// <summary>
    /// Sends this rank's entire mass to rank 0. Returns the slices of the mean on rank 0, and none elsewhere. Collective.
    /// </summary>
    /// <remarks>
    /// The vector goes in slices, one in each round, so that rank 0 holds only about four models at once, or 64 KiB per rank if that is
    /// more. Each slice is divided by its own Σw, so it is a weighted mean even if a rank is lost between two slices.
    /// </remarks>
    private List<FinalAverage> AverageSlices(PeerExchange peerExchange)
    {
        var mass = new float[Sum.Length];
        double weight = Sum.ReadAndClear(mass);
        List<FinalAverage> slices = [];
        int start = 0;
        do
        {
            int length = Math.Min(FinalAverage.SliceLength(mass.Length, network.WorldSize), mass.Length - start);
            peerExchange.RunRound(Averaging, FinalAverage.EncodeContribution(mass.AsSpan(start, length), weight), contributions =>
            {
                slices.Add(FinalAverage.OfSlice(contributions, length));
                return [];
            });
            start += length;
        }
        while (start < mass.Length);
        return slices;
    }

    /// <summary>Waits until every message that other ranks have pushed to this rank has arrived. Collective.</summary>
    private void WaitForMessages(PeerExchange peerExchange)
    {
        int peers = network.WorldSize;
        // Each rank reports how many messages it has sent to each peer. Rank 0 transposes that table, as in an all-to-all.
        byte[] sentCounts = MemoryMarshal.AsBytes(sender.Delivered).ToArray();
        byte[] answer = peerExchange.RunScatterRound("the count of pushed messages", sentCounts, contributions =>
        {
            byte[][] byReceiver = [.. contributions.Select(_ => new byte[peers * Unsafe.SizeOf<Delivery>()])];
            for (int from = 0; from < peers; from++)
            {
                ReadOnlySpan<Delivery> sent = MemoryMarshal.Cast<byte, Delivery>(contributions[from].AsSpan());
                for (int to = 0; to < sent.Length; to++) MemoryMarshal.Cast<byte, Delivery>(byReceiver[to].AsSpan())[from] = sent[to];
            }

            return byReceiver;
        });
        ReadOnlySpan<Delivery> deliveries = MemoryMarshal.Cast<byte, Delivery>(answer);
        for (int peer = 0; peer < peers; peer++)
        {
            Delivery delivery = deliveries[peer];
            // If this rank was restarted, the messages to its earlier process (another incarnation) will not arrive.
            if (delivery.Incarnation == network.Incarnation) receiver.WaitFor(peer, delivery.Count);
        }
    }
}
