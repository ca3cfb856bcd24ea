using System.Net.Sockets;
using System.Runtime.InteropServices;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Connections;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>The number of messages that were sent to a peer over the latest connection to it.</summary>
/// <param name="Incarnation">The peer's process that accepted the connection. A restarted peer has a higher incarnation.</param>
/// <param name="Count">The number of messages.</param>
internal readonly record struct Delivery(long Incarnation, long Count);

/// <summary>
/// Sends half of this rank's mass, which is its <see cref="PushSum"/> vector x and weight w, to one peer after another in the background.
/// At most one message is in flight, and the rank keeps its mass meanwhile. A message that cannot be delivered is added back to the sum.
/// Thread-safe.
/// </summary>
/// <remarks>
/// In the push-sum protocol, a rank's estimate of the mean parameters is x / w, and a receiver adds a message to its own x and w. The
/// estimates are right only while the sums of x and w over all ranks are conserved, so mass must never be dropped.
/// </remarks>
internal sealed class PushSender : IAsyncDisposable
{
    /// <summary>The length of a message's header, which has the weight and whether the message is a relay. The vector follows.</summary>
    public const int HeaderLength = sizeof(double) + sizeof(int);

    // Every rank starts with the weight 1, so a rank with this weight has received clearly more than it has sent.
    private const double MinWeightToRelay = 1.5;

    private static readonly TimeSpan MaxSendTime = TimeSpan.FromSeconds(30);

    private readonly PushNetwork network;
    private readonly PushSum sum;
    private readonly Func<long, int> outNeighbour;
    private readonly byte[] message;
    private readonly PeerStream?[] links;
    private readonly Delivery[] delivered;
    private readonly Lock gate = new();
    private CancellationTokenSource? currentSend;
    private int currentTarget;
    private Task sending = Task.CompletedTask;
    private long startedMessages;
    private bool mayRelay;

    /// <param name="network">The connections to the peers.</param>
    /// <param name="sum">This rank's push-sum state.</param>
    /// <param name="outNeighbour">Returns the target of the n-th message, assuming that no peer is lost.</param>
    public PushSender(PushNetwork network, PushSum sum, Func<long, int> outNeighbour)
    {
        this.network = network;
        this.sum = sum;
        this.outNeighbour = outNeighbour;
        message = new byte[MessageLength(sum.Length)];
        links = new PeerStream?[network.WorldSize];
        delivered = new Delivery[network.WorldSize];
        network.PeerLost += CancelSendTo;
    }

    public long BytesSent { get; private set; }

    /// <summary>The number of messages that each peer was sent over its latest connection. Valid after <see cref="Pause"/>.</summary>
    public ReadOnlySpan<Delivery> Delivered => delivered;

    public static int MessageLength(int parameters) => checked(HeaderLength + (parameters * sizeof(float)));

    public static bool IsRelayed(ReadOnlySpan<byte> message) => MemoryMarshal.Read<int>(message[sizeof(double)..]) != 0;

    /// <summary>Starts to send half of this rank's mass, unless a message is still in flight or there is too little mass.</summary>
    public void Push()
    {
        lock (gate)
        {
            mayRelay = true;
            StartSend(isRelayed: false);
        }
    }

    /// <summary>Lets <see cref="Relay"/> send before this peer's next step. Its parameters must not be replaced afterwards.</summary>
    public void AllowRelays()
    {
        lock (gate) mayRelay = true;
    }

    /// <summary>
    /// Pushes without a step if mass has piled up here. A slow peer would otherwise starve the others, and keep most of the mean at
    /// outdated parameters. A relayed message causes no further relay, so the traffic at most doubles.
    /// </summary>
    public void Relay()
    {
        lock (gate)
        {
            if (mayRelay && sum.Weight >= MinWeightToRelay) StartSend(isRelayed: true);
        }
    }

    /// <summary>Stops relaying. Returns the task that sends the message in flight, which has its own timeouts.</summary>
    public Task Pause()
    {
        lock (gate)
        {
            mayRelay = false;
            return sending;
        }
    }

    public async ValueTask DisposeAsync()
    {
        network.PeerLost -= CancelSendTo;
        Task last = Pause();
        lock (gate) currentSend?.Cancel();
        await last.ConfigureAwait(false);
        foreach (PeerStream? link in links) link?.Dispose();
    }

    private void StartSend(bool isRelayed)
    {
        if (!sending.IsCompleted || ChooseTarget(startedMessages) is not { } target) return;
        double weight = sum.SplitOffHalf(MessageVector());
        if (weight == 0) return;
        startedMessages++;
        MemoryMarshal.Write(message, weight);
        MemoryMarshal.Write(message.AsSpan(sizeof(double)), isRelayed ? 1 : 0);
        sending = Task.Run(() => SendAsync(target, weight));
    }

    private Span<float> MessageVector() => MemoryMarshal.Cast<byte, float>(message.AsSpan(HeaderLength));

    /// <summary>
    /// Returns the first out-neighbour from this step on that is not lost, or else any living peer; null if all are lost.
    /// </summary>
    private int? ChooseTarget(long step)
    {
        int peers = network.WorldSize;
        IEnumerable<int> inOrder = Enumerable.Range(0, peers).Select(ahead => outNeighbour(step + ahead))
            .Concat(Enumerable.Range(1, peers - 1).Select(offset => (network.Rank + offset) % peers));
        foreach (int peer in inOrder)
        {
            if (!network.IsLost(peer)) return peer;
        }

        return null;
    }

    private async Task SendAsync(int target, double weight)
    {
        using var limit = new CancellationTokenSource();
        long incarnation = network.IncarnationOf(target);
        lock (gate) (currentSend, currentTarget) = (limit, target);
        try
        {
            PeerStream link = await GetOrConnectAsync(target, limit.Token).ConfigureAwait(false);
            limit.CancelAfter(MaxSendTime);
            await link.WriteAsync(message, limit.Token).ConfigureAwait(false);
            delivered[target] = delivered[target] with { Count = delivered[target].Count + 1 };
            BytesSent += message.Length;
        }
        catch (Exception error) when (error is SocketException or IOException or OperationCanceledException or SkeinException)
        {
            // The receiver discards a partial message, so the mass returns to this rank.
            links[target]?.Dispose();
            links[target] = null;
            delivered[target] = default;
            sum.Receive(MessageVector(), weight);
            if (!network.IsLost(target))
            {
                network.Options.Logger.LogInformation(
                    "rank {Rank} no longer pushes to rank {Peer}: {Reason}", network.Rank, target, error.Message);
            }

            network.MarkLost(target, incarnation);
        }
        finally
        {
            lock (gate) currentSend = null;
        }
    }

    private async Task<PeerStream> GetOrConnectAsync(int target, CancellationToken cancellationToken)
    {
        if (links[target] is { } open)
        {
            // The peer never writes to this connection, so it is readable only if it has ended. Writing to it would then lose the message
            // without an error. A process that was replaced may still have its end open.
            bool isCurrentProcess = delivered[target].Incarnation >= network.IncarnationOf(target);
            if (isCurrentProcess && !open.Poll(0, SelectMode.SelectRead)) return open;
            open.Dispose();
            links[target] = null;
        }

        (PeerStream link, long incarnation) = await network.ConnectAsync(target, ConnectionPurpose.Gossip, cancellationToken)
            .ConfigureAwait(false);
        delivered[target] = new Delivery(incarnation, 0);
        return links[target] = link;
    }

    private void CancelSendTo(int peer)
    {
        lock (gate)
        {
            if (currentTarget == peer) currentSend?.Cancel();
        }
    }
}
