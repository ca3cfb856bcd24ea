using System.Buffers;
using Skein.Collectives.Recording;

namespace Skein.Collectives.Calls;

/// <summary>
/// Messages between two ranks, matched by source and tag in the order they were sent, as MPI does. They keep no
/// order with the collectives. Whoever waits moves the bytes of everybody; while only asynchronous operations are
/// open, a thread of the group's own does. Thread-safe.
/// </summary>
/// <remarks>
/// A message that nobody has asked for yet is kept in memory when it arrives, so that a send never waits for its
/// receive for want of order; the sender is authenticated.
/// </remarks>
internal sealed unsafe partial class MessageQueue : IDisposable
{
    private readonly object gate = new();
    private readonly Transport transport;
    private readonly SpinWaiter patience;
    private readonly Func<int, Exception, SkeinException> fail;
    private readonly TimeSpan timeout;
    private readonly FlightRecorder recorder;
    private readonly IReadOnlyList<int> processes;
    private readonly Queue<Operation>[] sends;
    private readonly Arrival[] arrivals;
    private readonly List<Operation> receives = [];
    private readonly LinkedList<(int From, Envelope Envelope, KeptMessage Bytes)> unexpected = [];
    private Thread? thread;
    private bool driving;
    private bool closed;
    private int connecting;
    private int background;
    private SkeinException? failure;

    public MessageQueue(
        Transport transport, SpinWaiter patience, TimeSpan timeout, FlightRecorder recorder, IReadOnlyList<int> processes,
        Func<int, Exception, SkeinException> fail)
    {
        this.transport = transport;
        this.patience = patience;
        this.timeout = timeout;
        this.recorder = recorder;
        this.processes = processes;
        this.fail = fail;
        sends = new Queue<Operation>[transport.WorldSize];
        arrivals = new Arrival[transport.WorldSize];
        for (int peer = 0; peer < sends.Length; peer++)
        {
            sends[peer] = new Queue<Operation>();
            arrivals[peer] = new Arrival();
        }
    }

    /// <summary>The bytes of all messages to other ranks.</summary>
    public long BytesSent { get; private set; }

    public Operation Send(
        int to, int tag, ElementType type, byte* bytes, nint length, MemoryHandle pin, CollectiveHandle? handle, string file, int line)
    {
        var operation = new Operation(to, tag, type, bytes, length) { IsSend = true, Handle = handle, Pin = pin };
        Connect(to);
        lock (gate)
        {
            ObjectDisposedException.ThrowIf(closed, typeof(ProcessGroup));
            sends[to].Enqueue(operation);
            if (to != transport.Rank) BytesSent += length;
            Begin(operation, file, line);
        }

        return operation;
    }

    public Operation Receive(
        int from, int tag, ElementType type, byte* bytes, nint length, MemoryHandle pin, CollectiveHandle? handle, string file, int line)
    {
        var operation = new Operation(from, tag, type, bytes, length) { Handle = handle, Pin = pin };
        lock (gate)
        {
            ObjectDisposedException.ThrowIf(closed, typeof(ProcessGroup));
            receives.Add(operation);
            Begin(operation, file, line);
        }

        return operation;
    }

    /// <summary>Returns when the operation is done.</summary>
    public void Wait(Operation operation)
    {
        lock (gate)
        {
            while (!operation.IsDone)
            {
                if (driving) Monitor.Wait(gate);
                else Drive(operation);
            }
        }

        operation.ThrowIfFailed();
    }

    /// <summary>Fails what is not done, and returns when no thread uses the transport any more.</summary>
    public void Dispose()
    {
        lock (gate)
        {
            closed = true;
            End((Exception?)failure ?? new ObjectDisposedException(
                nameof(ProcessGroup), "the process group was disposed before the message was sent or received"));
            Monitor.PulseAll(gate);
            while (driving || connecting > 0) Monitor.Wait(gate);
        }

        thread?.Join();
    }

    /// <summary>Opens the connection to a rank, unless it is open.</summary>
    public void Connect(int to)
    {
        lock (gate)
        {
            ObjectDisposedException.ThrowIf(closed, typeof(ProcessGroup));
            connecting++;
        }

        try
        {
            transport.Connect(to, timeout);
        }
        finally
        {
            lock (gate)
            {
                connecting--;
                Monitor.PulseAll(gate);
            }
        }
    }

    private void Begin(Operation operation, string file, int line)
    {
        var signature = CallSignature.OfMessage(
            operation.IsSend ? CollectiveCode.Send : CollectiveCode.Recv, operation.Type, operation.Length / operation.Type.Size(),
            operation.Peer < 0 ? operation.Peer : processes[operation.Peer], operation.Tag);
        operation.Entry = recorder.Add(signature, file, line);
        try
        {
            if (failure is not null) throw failure;
            if (!operation.IsSend) TakeUnexpected(operation);
            Progress();
        }
        catch (Exception error) when (error is SkeinException or PeerUnreachable)
        {
            Fail(error);
        }

        if (operation.Handle is null || operation.IsDone) return;
        operation.IsBackground = true;
        background++;
        if (thread is null)
        {
            thread = new Thread(Work) { IsBackground = true, Name = "skein messages" };
            thread.Start();
        }

        Monitor.PulseAll(gate);
    }

    private void Work()
    {
        lock (gate)
        {
            while (!closed)
            {
                if (driving || background == 0) Monitor.Wait(gate);
                else Drive(null);
            }
        }
    }

    /// <summary>
    /// Moves bytes until <paramref name="until"/> is done, or for the thread one slice. Holds the gate but while it blocks.
    /// </summary>
    private void Drive(Operation? until)
    {
        driving = true;
        patience.Progressed();
        try
        {
            while (until is null ? background > 0 && !closed : !until.IsDone)
            {
                if (Progress())
                {
                    patience.Progressed();
                    continue;
                }

                Operation awaited = until ?? Open().First();
                patience.Activity = awaited.ToString();
                int milliseconds = patience.Idle(awaited.Peer);
                if (milliseconds == 0) continue;
                int[] to = [.. Enumerable.Range(0, sends.Length).Where(peer => sends[peer].Count > 0)];
                int[] from = !Open().Any(operation => !operation.IsSend)
                    ? []
                    : [.. Enumerable.Range(0, sends.Length).Where(peer => peer != transport.Rank && !arrivals[peer].IsClosed)];
                Monitor.Exit(gate);
                try
                {
                    transport.Wait(to, from, milliseconds);
                }
                finally
                {
                    Monitor.Enter(gate);
                }
            }
        }
        catch (Exception error) when (error is SkeinException or PeerUnreachable)
        {
            Fail(error);
        }
        finally
        {
            driving = false;
            Monitor.PulseAll(gate);
        }
    }

    private void Fail(Exception cause)
    {
        // When the group is disposed of, it is already known what its operations end with.
        if (!closed) failure ??= fail(cause is PeerUnreachable lost ? lost.Peer : -1, cause);
        if (failure is not null) End(failure);
    }

    private void End(Exception error)
    {
        foreach (Operation operation in Open().ToArray()) Complete(operation, error);
        foreach (Queue<Operation> queue in sends) queue.Clear();
        foreach (Arrival arrival in arrivals) arrival.Receive = null;
        receives.Clear();
    }

    /// <summary>
    /// The operations that are not done yet: receives that wait for a message, those into which one is arriving, and sends.
    /// </summary>
    private IEnumerable<Operation> Open() =>
        receives.Concat(arrivals.Select(arrival => arrival.Receive).OfType<Operation>()).Concat(sends.SelectMany(queue => queue));

    private void Complete(Operation operation, Exception? error = null)
    {
        operation.Finish(error);
        if (operation.IsBackground) background--;
        Monitor.PulseAll(gate);
    }
}
