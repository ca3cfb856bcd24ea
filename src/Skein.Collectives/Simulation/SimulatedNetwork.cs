namespace Skein.Collectives.Simulation;

/// <summary>
/// The lines between simulated ranks. What a host sends leaves one after the other, is on its way for the latency, and arrives one after
/// the other where several send to the same host; contention is served in the order of sending.
/// </summary>
/// <remarks>
/// A host's ranks share one full-duplex link, and reach each other at 10 GB/s by default. A lost packet is resent a round trip later, and
/// each connection is limited to TCP's throughput at the loss rate.
/// </remarks>
internal sealed class SimulatedNetwork(SimulatedCluster cluster, VirtualTime time)
{
    // Of a packet on Ethernet, without the headers of IP and TCP.
    private const double PacketBytes = 1448;

    private readonly Dictionary<(int From, int To), double> connections = [];
    private readonly double[] sending = new double[cluster.Hosts];
    private readonly ReceivingLine[] receiving = [.. Enumerable.Range(0, cluster.Hosts).Select(static _ => new ReceivingLine())];
    private readonly double[] copying = new double[cluster.Ranks];
    private readonly Dictionary<int, Queue<Message>>[] inboxes =
        [.. Enumerable.Range(0, cluster.Ranks).Select(static _ => new Dictionary<int, Queue<Message>>())];

    // Packets are lost at even distances, so that the same cluster always gives the same times.
    private double lost;

    /// <summary>The bytes that have left all hosts together.</summary>
    public long Bytes { get; private set; }

    public void Send(int from, int to, ReadOnlySpan<byte> header, int payload)
    {
        int bytes = header.Length + payload, source = cluster.HostOf(from), target = cluster.HostOf(to);
        double arrival;
        if (source == target)
        {
            double start = Math.Max(time[from], copying[from]);
            copying[from] = start + (bytes / cluster.LocalBytesPerSecond);
            arrival = copying[from] + cluster.LocalLatency.TotalSeconds;
        }
        else
        {
            double start = Math.Max(time[from], sending[source]), onLine = bytes / (1 - cluster.Loss) / cluster.BytesPerSecond;
            sending[source] = start + onLine;
            arrival = receiving[target].Book(start + cluster.Latency.TotalSeconds, onLine);
            if (cluster.Loss > 0) arrival = WithLosses((from, to), bytes, arrival - onLine, arrival);
            Bytes += bytes;
        }

        if (!inboxes[to].TryGetValue(from, out Queue<Message>? inbox)) inboxes[to][from] = inbox = new Queue<Message>();
        inbox.Enqueue(new Message(arrival, header.ToArray(), bytes));
        time.Wake(to, arrival);
    }

    /// <summary>Takes what has arrived from a rank, and returns the number of bytes; of these only the header's are really there.</summary>
    public int Receive(int rank, int from, Span<byte> header, int payload)
    {
        int received = 0, max = header.Length + payload;
        while (received < max && First(rank, from) is { } message && message.Arrival <= time[rank])
        {
            if (received < header.Length && message.Taken < message.Header.Length)
            {
                ReadOnlySpan<byte> rest = message.Header.AsSpan(message.Taken);
                rest[..Math.Min(rest.Length, header.Length - received)].CopyTo(header[received..]);
            }

            int taken = Math.Min(max - received, message.Length - message.Taken);
            received += taken;
            message.Taken += taken;
            if (message.Taken == message.Length) inboxes[rank][from].Dequeue();
        }

        return received;
    }

    /// <summary>Lets a rank rest until something arrives from one of the others.</summary>
    public void Wait(int rank, ReadOnlySpan<int> from)
    {
        double first = double.PositiveInfinity;
        foreach (int peer in from) first = Math.Min(first, First(rank, peer)?.Arrival ?? first);
        time.Rest(rank, first);
    }

    /// <summary>Returns when a message is whole whose first and last byte would arrive at these times without any loss.</summary>
    private double WithLosses((int From, int To) connection, int bytes, double first, double last)
    {
        double roundTrip = 2 * cluster.Latency.TotalSeconds, packets = Math.Ceiling(bytes / PacketBytes);
        double window = Math.Sqrt(1.5 / cluster.Loss), before = Math.Floor(lost);
        connections[connection] = Math.Max(first, connections.GetValueOrDefault(connection)) + (packets / window * roundTrip);
        lost += packets * cluster.Loss;
        // The first window goes out at once.
        return Math.Max(last, connections[connection] - roundTrip) + (Math.Floor(lost) > before ? roundTrip : 0);
    }

    private Message? First(int rank, int from) =>
        inboxes[rank].TryGetValue(from, out Queue<Message>? inbox) && inbox.TryPeek(out Message? message) ? message : null;

    private sealed record Message(double Arrival, byte[] Header, int Length)
    {
        public int Taken { get; set; }
    }
}
