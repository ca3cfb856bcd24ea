namespace Skein.Collectives.Connections;

/// <summary>Holds back what one connection sends until it would have arrived over a slower network.</summary>
internal sealed class EmulatedChannel : PairedChannel
{
    private const int ChunkBytes = 16 * 1024;

    private readonly EmulatedLink link;

    private EmulatedChannel(Socket network, EmulatedLink link)
        : base(network) => this.link = link;

    /// <summary>Takes over a connection.</summary>
    /// <returns>What to use in its place; disposing it closes the connection.</returns>
    public static Socket Start(Socket network, EmulatedLink link) =>
        new EmulatedChannel(network, link).Start("skein slow send", "skein slow receive");

    protected override void Send()
    {
        var underWay = new Queue<(byte[] Bytes, long Due)>();
        bool open = true;
        while (open || underWay.Count > 0)
        {
            long untilDue = underWay.TryPeek(out var first) ? first.Due - Stopwatch.GetTimestamp() : long.MaxValue;
            if (untilDue <= 0)
            {
                SendAll(Network, underWay.Dequeue().Bytes);
                continue;
            }

            IsSending = underWay.Count > 0;
            long untilRoom = open ? link.TicksUntilRoom() : long.MaxValue;
            if (untilRoom > 0)
            {
                Thread.Sleep(EmulatedLink.Milliseconds(Math.Min(untilDue, untilRoom)));
            }
            else if (Inner.Poll(untilDue == long.MaxValue ? -1 : 1000 * EmulatedLink.Milliseconds(untilDue), SelectMode.SelectRead))
            {
                IsSending = true;
                byte[] chunk = new byte[ChunkBytes];
                int length = Inner.Receive(chunk);
                open = length > 0;
                if (open) underWay.Enqueue((chunk[..length], link.Reserve(length)));
            }
        }
    }

    protected override void Receive()
    {
        byte[] bytes = new byte[4 * ChunkBytes];
        while (Network.Receive(bytes) is > 0 and int length) SendAll(Inner, bytes.AsSpan(0, length));
    }
}
