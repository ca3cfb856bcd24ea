using System.Buffers;
using Skein.Collectives.Calls;

namespace Skein.Collectives;

public sealed unsafe partial class ProcessGroup
{
    private readonly object messagesGate = new();
    private MessageQueue? messages;

    /// <summary>Sends a message to one rank. Returns when the buffer can be reused, which may be before the message is received.</summary>
    /// <param name="buffer">The elements to send; may be empty.</param>
    /// <param name="destination">The rank that receives; may be this one.</param>
    /// <param name="tag">Distinguishes messages from the same sender.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    public void Send<T>(
        ReadOnlySpan<T> buffer, int destination, int tag = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* pointer = buffer)
        {
            MessageQueue queue = Messages(destination);
            queue.Wait(queue.Send(
                destination, tag, ElementTypes.Of<T>(), (byte*)pointer, (nint)buffer.Length * sizeof(T), default, null, file, line));
        }
    }

    /// <inheritdoc cref="Send{T}"/>
    public CollectiveHandle SendAsync<T>(
        ReadOnlyMemory<T> buffer, int destination, int tag = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        MessageQueue queue = Messages(destination);
        ElementType type = ElementTypes.Of<T>();
        nint length = (nint)buffer.Length * sizeof(T);
        return WithPinned(
            buffer.Pin(), (pin, handle) => queue.Send(destination, tag, type, (byte*)pin.Pointer, length, pin, handle, file, line));
    }

    /// <summary>
    /// Receives the next message with the given source rank and tag. Messages with the same source and tag arrive in the order sent.
    /// </summary>
    /// <param name="buffer">Receives the elements; at least as long as the message.</param>
    /// <param name="source">The rank that sends, or <see cref="AnySource"/>.</param>
    /// <param name="tag">The tag it was sent with.</param>
    /// <param name="file">The caller's source file, supplied by the compiler for the flight recorder.</param>
    /// <param name="line">The caller's line number, supplied by the compiler.</param>
    /// <returns>Which rank it came from, and how many elements.</returns>
    /// <exception cref="CollectiveMismatchException">The message has another element type, or is longer than the buffer.</exception>
    public (int Source, int Count) Recv<T>(
        Span<T> buffer, int source = AnySource, int tag = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        fixed (T* pointer = buffer)
        {
            MessageQueue queue = Messages(source);
            MessageQueue.Operation operation = queue.Receive(
                source, tag, ElementTypes.Of<T>(), (byte*)pointer, (nint)buffer.Length * sizeof(T), default, null, file, line);
            queue.Wait(operation);
            return (operation.Peer, (int)(operation.Length / sizeof(T)));
        }
    }

    /// <inheritdoc cref="Recv{T}"/>
    public CollectiveHandle RecvAsync<T>(
        Memory<T> buffer, int source = AnySource, int tag = 0, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        MessageQueue queue = Messages(source);
        ElementType type = ElementTypes.Of<T>();
        nint length = (nint)buffer.Length * sizeof(T);
        return WithPinned(
            buffer.Pin(), (pin, handle) => queue.Receive(source, tag, type, (byte*)pin.Pointer, length, pin, handle, file, line));
    }

    private static CollectiveHandle WithPinned(MemoryHandle pin, Action<MemoryHandle, CollectiveHandle> start)
    {
        var handle = new CollectiveHandle();
        try
        {
            start(pin, handle);
        }
        catch
        {
            pin.Dispose();
            throw;
        }

        return handle;
    }

    /// <summary>Connects ahead of the first message, so that the ranks of a chain do not connect one after the other.</summary>
    internal void PrepareToSend(int destination) => Messages(destination).Connect(destination);

    private MessageQueue Messages(int peer)
    {
        ObjectDisposedException.ThrowIf(disposed, this);
        if (peer < AnySource || peer >= WorldSize)
        {
            throw new ArgumentOutOfRangeException(nameof(peer), peer, $"the peer must be a rank of the group, from 0 to {WorldSize - 1}");
        }

        if (messages is not null) return messages;
        lock (messagesGate)
        {
            Transport transport = connections?.Messages ?? new LoneTransport();
            var patience = new SpinWaiter(communicator, id, context, members, transport);
            return messages ??= new MessageQueue(
                transport,
                patience,
                Timeout,
                communicator.Recorder.Of(context, communicator.GenerationNumber, Processes),
                Processes,
                (lost, error) => communicator.Fail(
                    lost >= 0 ? communicator.Unreachable(members[lost], error.Message, patience.InGroup("a message")) : error));
        }
    }
}
