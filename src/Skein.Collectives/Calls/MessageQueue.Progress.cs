using Skein.Collectives.Connections;

namespace Skein.Collectives.Calls;

/// <content>The bytes of messages, and the receives that they are for. All of it runs inside the gate.</content>
internal sealed unsafe partial class MessageQueue
{
    /// <summary>Moves what goes without waiting, and returns whether anything did.</summary>
    private bool Progress()
    {
        bool moved = false;
        for (int peer = 0; peer < sends.Length; peer++)
        {
            if (peer == transport.Rank)
            {
                moved |= SendToSelf(peer);
                continue;
            }

            while (sends[peer].TryPeek(out Operation? send))
            {
                moved |= Push(send);
                if (send.Moved < send.Total) break;
                sends[peer].Dequeue();
                Complete(send);
            }

            if (receives.Count > 0 || arrivals[peer].HeaderDone > 0) moved |= Pull(peer);
        }

        return moved;
    }

    private bool SendToSelf(int self)
    {
        if (!sends[self].TryDequeue(out Operation? send)) return false;
        var envelope = new Envelope(send.Tag, send.Type, send.Length);
        var copy = KeptMessage.CopyOf(send.Bytes, send.Length);
        Complete(send);
        Deliver(self, envelope, copy);
        return true;
    }

    private bool Push(Operation send)
    {
        var envelope = new Envelope(send.Tag, send.Type, send.Length);
        ReadOnlySpan<byte> header = MemoryMarshal.AsBytes(new ReadOnlySpan<Envelope>(in envelope));
        int ofHeader = (int)Math.Min(send.Moved, Envelope.Size);
        nint done = send.Moved - ofHeader;
        int piece = (int)Math.Min(transport.PieceBytes - (done % transport.PieceBytes), send.Length - done);
        int moved = transport.TrySend(send.Peer, header[ofHeader..], new ReadOnlySpan<byte>(send.Bytes + done, piece));
        send.Moved += moved;
        return moved > 0;
    }

    private bool Pull(int peer)
    {
        Arrival arrival = arrivals[peer];
        if (arrival.HeaderDone < Envelope.Size)
        {
            Span<byte> header = MemoryMarshal.AsBytes(new Span<Envelope>(ref arrival.Envelope));
            int got = arrival.IsClosed ? 0 : ReceiveHeader(peer, arrival, header[arrival.HeaderDone..]);
            if (got == 0) return false;
            arrival.HeaderDone += got;
            if (arrival.HeaderDone < Envelope.Size) return true;
            arrival.Envelope.Check();
            Match(peer, arrival);
        }

        bool moved = false;
        while (arrival.Done < arrival.Length)
        {
            int piece = (int)Math.Min(transport.PieceBytes - (arrival.Done % transport.PieceBytes), arrival.Length - arrival.Done);
            Span<byte> into = arrival.Receive is { } receive
                ? new Span<byte>(receive.Bytes + arrival.Done, piece)
                : arrival.Kept!.Slice(arrival.Done, piece);
            int got = transport.TryReceive(peer, default, into);
            if (got == 0) return moved;
            arrival.Done += got;
            moved = true;
        }

        arrival.HeaderDone = 0;
        if (arrival.Receive is { } done)
        {
            arrival.Receive = null;
            Complete(done);
        }
        else
        {
            Deliver(peer, arrival.Envelope, arrival.Kept!);
            arrival.Kept = null;
        }

        return true;
    }

    /// <summary>A peer that has said all and left closes its stream between messages: no loss for those who wait for others.</summary>
    private int ReceiveHeader(int peer, Arrival arrival, Span<byte> header)
    {
        try
        {
            return transport.TryReceive(peer, header, default);
        }
        catch (PeerUnreachable error) when (arrival.HeaderDone == 0 && error.InnerException is not InvalidRecordException)
        {
            arrival.IsClosed = true;
            return 0;
        }
    }

    private void Match(int peer, Arrival arrival)
    {
        arrival.Done = 0;
        arrival.Length = (nint)arrival.Envelope.Bytes;
        arrival.Receive = Take(peer, arrival.Envelope);
        if (arrival.Receive is null) arrival.Kept = new KeptMessage(arrival.Length);
    }

    /// <summary>The receive that a message is for, if there is one yet.</summary>
    private Operation? Take(int from, in Envelope envelope)
    {
        foreach (Operation receive in receives)
        {
            if (!receive.Matches(from, envelope)) continue;
            // Accepted before it leaves the list: a message that does not fit fails all receives in the list.
            receive.Accept(from, envelope, patience.Group);
            receives.Remove(receive);
            return receive;
        }

        return null;
    }

    /// <summary>A message nobody had asked for when it began; somebody may have by now. Its memory is rented.</summary>
    private void Deliver(int from, in Envelope envelope, KeptMessage bytes)
    {
        if (Take(from, envelope) is not { } receive)
        {
            unexpected.AddLast((from, envelope, bytes));
            return;
        }

        bytes.MoveTo(receive.Bytes);
        Complete(receive);
    }

    private void TakeUnexpected(Operation receive)
    {
        for (var node = unexpected.First; node is not null; node = node.Next)
        {
            (int from, Envelope envelope, KeptMessage bytes) = node.Value;
            if (!receive.Matches(from, envelope)) continue;
            unexpected.Remove(node);
            Deliver(from, envelope, bytes);
            return;
        }
    }
}
