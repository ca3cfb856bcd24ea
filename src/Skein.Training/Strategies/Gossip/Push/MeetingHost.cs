using System.Diagnostics;
using System.Text;
using Microsoft.Extensions.Logging;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Core;

namespace Skein.Training;

/// <summary>
/// Rank 0's side of a meeting: waits for all who are alive, and knows who is not by their connections. Who comes after the
/// first round waits until it is admitted, and no round waits for it before.
/// </summary>
internal sealed class MeetingHost : Meeting
{
    private readonly Lock gate = new();
    private readonly Guest?[] guests;
    private readonly SemaphoreSlim changed = new(0);
    private volatile bool asked;
    private byte[]? farewell;
    private long checkedAt;
    private long watchingSince;
    private bool begun;
    private bool disposed;

    /// <summary>Lets the others come from now on.</summary>
    public MeetingHost(PushNetwork network, int maximumLength)
        : base(network, maximumLength)
    {
        guests = new Guest?[network.WorldSize];
        network.Accept(ConnectionPurpose.Lifeline, ServeAsync);
    }

    /// <summary>The number of times that a rank came that had been there before, and was let in.</summary>
    public int Restarts { get; private set; }

    /// <summary>True if somebody waits for <see cref="Admit"/>.</summary>
    public bool IsAsked => asked;

    /// <summary>Answers the requests for chunks; null until a trainer's first fit.</summary>
    public ChunkServer? Chunks { get; set; }

    /// <inheritdoc/>
    public override byte[] Scatter(string what, byte[] mine, Func<byte[]?[], byte[][]> answer)
    {
        var all = new byte[]?[guests.Length];
        all[0] = mine;
        Guest[] present = WaitForAll(what, all);
        byte[][] answers = answer(all);
        lock (gate)
        {
            long round = Rounds++;
            // Guests with the same answer share one frame, since it may hold a model.
            foreach (IGrouping<byte[], Guest> alike in present.GroupBy(guest => answers[guest.Peer]))
            {
                byte[] frame = Frame(Bring, round, content: alike.Key);
                foreach (Guest guest in alike) Answer(guest, frame);
            }
        }

        return answers[0];
    }

    /// <summary>Lets those in who have come back. Between rounds, so that they take part in the next one.</summary>
    /// <param name="welcome">
    /// From a rank and what it brought to its first round makes the answer to that, and says whether it is let in.
    /// </param>
    public void Admit(Func<int, byte[], (byte[] Answer, bool Admitted)> welcome)
    {
        lock (gate)
        {
            asked = false;
            foreach (Guest guest in Waiting())
            {
                (byte[] answer, bool admitted) = welcome(guest.Peer, guest.Brought!);
                if (admitted) Seat(guest);
                Answer(guest, Frame(Bring, Rounds - 1, content: answer));
            }
        }
    }

    /// <summary>Tells every rank which chunks are trained, since even one that is too slow to ask may have to save the job.</summary>
    public void PublishQueue()
    {
        lock (gate)
        {
            foreach (Guest? guest in guests)
            {
                if (guest is not { IsSeated: true }) continue;
                byte[] progress = ChunkMessages.Encode(Chunks!.Describe(guest.Peer));
                _ = guest.Connection.SendAsync(Frame(QueueState, 0, content: progress));
            }
        }
    }

    /// <summary>Drops the ranks that have been silent for the timeout, unless they wait for rank 0.</summary>
    public void DropStalled()
    {
        TimeSpan limit = Network.Options.Timeout;
        long now = Stopwatch.GetTimestamp();
        // After a long pause of its own, as in a callback that all ranks run, rank 0 gives the others the whole timeout again.
        if (Stopwatch.GetElapsedTime(checkedAt, now) > limit / 2) watchingSince = now;
        checkedAt = now;
        foreach (Guest? guest in guests)
        {
            if (guest is not { IsSeated: true, Brought: null }) continue;
            if (Stopwatch.GetElapsedTime(Math.Max(guest.HeardAt, watchingSince), now) >= limit) Drop(guest);
        }
    }

    /// <summary>From now on nobody is let in; who comes is given this answer to its first round.</summary>
    public void Close(byte[] answer)
    {
        lock (gate)
        {
            farewell = answer;
            foreach (Guest guest in Waiting()) Answer(guest, Frame(Bring, Rounds, content: answer));
        }
    }

    /// <inheritdoc/>
    public override async ValueTask DisposeAsync()
    {
        Guest[] all;
        lock (gate)
        {
            disposed = true;
            all = [.. guests.OfType<Guest>()];
        }

        await Task.WhenAll(all.Select(static guest => guest.Connection.DisposeAsync().AsTask())).ConfigureAwait(false);
    }

    /// <summary>Serves a process of a peer until its connection ends, or a later process of that rank comes.</summary>
    private async Task ServeAsync(int peer, long incarnation, PeerStream stream)
    {
        await using var connection = new FrameConnection(stream, MaximumLength);
        var guest = new Guest(peer, incarnation, connection);
        if (!Enter(guest)) return;
        try
        {
            while (await connection.ReceiveAsync().ConfigureAwait(false) is { } frame) HandleFrame(guest, frame);
        }
        finally
        {
            Leave(guest);
        }
    }

    /// <summary>Those who came after the first round, and have asked to be let in.</summary>
    private Guest[] Waiting() => [.. guests.OfType<Guest>().Where(static guest => guest is { IsSeated: false, Brought: not null })];

    private static void Answer(Guest guest, byte[] frame)
    {
        guest.HeardAt = Stopwatch.GetTimestamp();
        guest.Brought = null;
        _ = guest.Connection.SendAsync(frame);
    }

    /// <param name="what">What the round is for.</param>
    /// <param name="brought">Gets what each has brought; stays null for those that are lost.</param>
    /// <returns>Those who brought something.</returns>
    private Guest[] WaitForAll(string what, byte[]?[] brought)
    {
        TimeSpan limit = Network.Options.Timeout;
        for (long start = Stopwatch.GetTimestamp(); ;)
        {
            int[] missing;
            lock (gate)
            {
                missing = [.. Enumerable.Range(1, guests.Length - 1)
                    .Where(peer => guests[peer] is { } guest ? guest is { IsSeated: true, Brought: null } : !begun)];
                if (missing.Length == 0)
                {
                    begun = true;
                    Guest[] present = [.. guests.OfType<Guest>().Where(static guest => guest.IsSeated)];
                    foreach (Guest guest in present) brought[guest.Peer] = guest.Brought;
                    return present;
                }
            }

            ReportProgress();
            Network.WaitBriefly(changed);
            if (begun) DropStalled();
            else if (Stopwatch.GetElapsedTime(start) >= limit)
            {
                throw new CollectiveTimeoutException(
                    $"rank 0 waited {limit.TotalSeconds:0.###} s for rank {RankList.Format(missing)} in {what}");
            }
        }
    }

    private void Drop(Guest guest)
    {
        Network.Options.Logger.LogWarning(
            "rank {Peer} has made no progress for {Seconds:0.###} s, and is dropped; if a step takes so long, raise SKEIN_TIMEOUT_SECONDS",
            guest.Peer, Network.Options.Timeout.TotalSeconds);
        Network.MarkDropped(guest.Peer);
        Dismiss(guest);
        Leave(guest);
        Tell(Frame(Dropped, guest.Peer, guest.Incarnation));
    }

    // A process that still runs must not conclude from its closed connection that rank 0 is lost, and save.
    private static void Dismiss(Guest guest)
    {
        guest.IsDismissed = true;
        _ = guest.Connection.SendAsync(Frame(Dropped, guest.Peer, guest.Incarnation));
        _ = guest.Connection.DisposeAsync().AsTask();
    }

    /// <returns>False when there is no place for it: a later process of that rank is here.</returns>
    private bool Enter(Guest guest)
    {
        Guest? former;
        lock (gate)
        {
            former = guests[guest.Peer];
            if (disposed || guest.Incarnation < former?.Incarnation) return false;
            guests[guest.Peer] = guest;
            if (!begun)
            {
                guest.IsSeated = true;
                Network.MarkAlive(guest.Peer, guest.Incarnation);
                if (former is not null) Restarts++;
            }
        }

        if (former is not null) Dismiss(former);
        if (former is { IsSeated: true } && !guest.IsSeated) SayLost(former);
        return true;
    }

    /// <summary>Lets a newcomer take part. It hears who the others are before it gets its answer.</summary>
    private void Seat(Guest guest)
    {
        Restarts++;
        if (Requests != ControlRequests.None) _ = guest.Connection.SendAsync(Frame(Requested, (long)Requests));
        if (SetupsDiffer) _ = guest.Connection.SendAsync(Frame(NoQueue, 0));
        foreach (Guest other in guests.OfType<Guest>().Where(other => other != guest))
        {
            _ = guest.Connection.SendAsync(Frame(other.IsSeated ? Alive : Lost, other.Peer, other.Incarnation));
        }

        Network.MarkAlive(guest.Peer, guest.Incarnation);
        Tell(Frame(Alive, guest.Peer, guest.Incarnation));
        guest.IsSeated = true;
    }

    private void HandleFrame(Guest guest, byte[] frame)
    {
        if (guest.IsDismissed) return;
        guest.HeardAt = Stopwatch.GetTimestamp();
        (byte kind, long number, _, byte[] content) = Read(frame);
        if (kind == Requested) Request((ControlRequests)number);
        else if (kind == Leaving) Network.Explain(guest.Peer, Encoding.UTF8.GetString(content));
        else if (kind == Chunk) Grant(guest, ChunkMessages.ReadRequest(content));
        else if (kind == Ping) _ = guest.Connection.SendAsync(Frame(Ping, 0));
        else if (kind == Bring) Collect(guest, number, content);
        else if (kind != Progress) throw new InvalidDataException($"rank {guest.Peer} sent a message of unknown kind {kind}");
    }

    private void Grant(Guest guest, ChunkRequest request)
    {
        if (Chunks is null || !guest.IsSeated) throw new InvalidDataException($"rank {guest.Peer} asked for work outside a fit");
        ChunkGrant grant = Chunks.GrantChunk(guest.Peer, request);
        _ = guest.Connection.SendAsync(Frame(Chunk, 0, content: ChunkMessages.Encode(grant)));
    }

    private void Collect(Guest guest, long number, byte[] content)
    {
        lock (gate)
        {
            if (guests[guest.Peer] != guest) return;
            if (guest.Brought is not null)
            {
                throw new InvalidDataException($"rank {guest.Peer} sent its contribution to synchronization round {number} out of order");
            }

            guest.Brought = content;
            if (!guest.IsSeated)
            {
                asked = true;
                Network.Options.Logger.LogInformation("rank {Peer} has restarted and is asking rank 0 to rejoin", guest.Peer);
                if (farewell is not null) Answer(guest, Frame(Bring, Rounds, content: farewell));
                return;
            }
        }

        changed.Release();
    }

    private void Leave(Guest guest)
    {
        bool wasSeated, wasWaiting;
        lock (gate)
        {
            (wasSeated, wasWaiting) = (guest.IsSeated, guest.Brought is not null);
            guest.Brought = null;
            if (disposed || guests[guest.Peer] != guest) return;
            guest.IsSeated = false;
        }

        if (wasSeated) SayLost(guest);
        else if (wasWaiting) Network.Options.Logger.LogInformation("rank {Peer} disconnected before it could rejoin", guest.Peer);
    }

    private void SayLost(Guest guest)
    {
        Network.MarkLost(guest.Peer, guest.Incarnation);
        Network.Options.Logger.LogInformation("rank {Peer} disconnected from rank 0", guest.Peer);
        Tell(Frame(Lost, guest.Peer, guest.Incarnation));
        changed.Release();
    }

    private void Tell(byte[] frame) => _ = Send(frame);

    private protected override Task Send(byte[] frame)
    {
        Task[] sent;
        lock (gate)
        {
            sent = [.. guests.OfType<Guest>().Where(static guest => guest.IsSeated).Select(guest => guest.Connection.SendAsync(frame))];
        }

        return Task.WhenAny(Task.WhenAll(sent));
    }

    /// <summary>The latest process of a rank that has come, also when it is gone.</summary>
    private sealed class Guest(int peer, long incarnation, FrameConnection connection)
    {
        public int Peer => peer;

        public long Incarnation => incarnation;

        public FrameConnection Connection => connection;

        /// <summary>True if the rounds wait for it.</summary>
        public bool IsSeated { get; set; }

        /// <summary>True if it has been dropped or replaced, after which its messages are ignored.</summary>
        public bool IsDismissed { get; set; }

        /// <summary>The timestamp of its latest message, or of the end of its latest wait.</summary>
        public long HeardAt { get; set; } = Stopwatch.GetTimestamp();

        /// <summary>The message that it brought to the round that is under way.</summary>
        public byte[]? Brought { get; set; }
    }
}
