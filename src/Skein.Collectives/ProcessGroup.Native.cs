using System.Buffers;
using Skein.Collectives.Calls;

namespace Skein.Collectives;

// The calls for tensors, which may be longer than a span. The algorithms count in 64 bits and the transports move pieces, so a tensor of
// any size is one call, which matches the public method of the same name. Each returns a handle only if it runs in the background.
public sealed unsafe partial class ProcessGroup
{
    internal CollectiveHandle? AllReduceNative<T>(
        NativeRange<T> buffer, ReduceOperation operation, bool toleratesRounding, bool inBackground, string file, int line)
        where T : unmanaged =>
        Submit(AllReduceCall<T>(buffer.Address, buffer.Length, operation, toleratesRounding), default, buffer, inBackground, file, line);

    internal CollectiveHandle? ReduceScatterNative<T>(
        NativeRange<T> input, NativeRange<T> output, ReduceOperation operation, bool inBackground, string file, int line)
        where T : unmanaged
    {
        CollectiveCall call = ReduceScatterCall<T>(input.Address, input.Length, output.Address, output.Length, operation);
        return Submit(call, input, output, inBackground, file, line);
    }

    internal CollectiveHandle? AllGatherNative<T>(
        NativeRange<T> input, NativeRange<T> output, ReadOnlySpan<long> counts, bool inBackground = false,
        [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged
    {
        CollectiveCall call = AllGatherCall<T, long>(input.Address, input.Length, output.Address, output.Length, counts);
        return Submit(call, input, output, inBackground, file, line);
    }

    internal CollectiveHandle? AllToAllNative<T>(
        NativeRange<T> input, NativeRange<T> output, ReadOnlySpan<long> sent, ReadOnlySpan<long> received, bool inBackground, string file,
        int line)
        where T : unmanaged
    {
        CollectiveCall call = AllToAllCall<T, long>(input.Address, input.Length, output.Address, output.Length, sent, received);
        return Submit(call, input, output, inBackground, file, line);
    }

    internal CollectiveHandle? SendNative<T>(NativeRange<T> buffer, int peer, int tag, bool inBackground, string file, int line)
        where T : unmanaged
    {
        MessageQueue queue = Messages(peer);
        ElementType type = ElementTypes.Of<T>();
        if (inBackground) return WithPinned(buffer.Pin(), (pin, handle) => Begin(pin, handle));
        queue.Wait(Begin(default, null));
        return null;

        MessageQueue.Operation Begin(MemoryHandle pin, CollectiveHandle? handle) =>
            queue.Send(peer, tag, type, (byte*)buffer.Address, buffer.Bytes, pin, handle, file, line);
    }

    internal CollectiveHandle? RecvNative<T>(NativeRange<T> buffer, int peer, int tag, bool inBackground, string file, int line)
        where T : unmanaged
    {
        MessageQueue queue = Messages(peer);
        ElementType type = ElementTypes.Of<T>();
        if (inBackground) return WithPinned(buffer.Pin(), (pin, handle) => Begin(pin, handle));
        queue.Wait(Begin(default, null));
        return null;

        MessageQueue.Operation Begin(MemoryHandle pin, CollectiveHandle? handle) =>
            queue.Receive(peer, tag, type, (byte*)buffer.Address, buffer.Bytes, pin, handle, file, line);
    }

    private CollectiveHandle? Submit<T>(
        CollectiveCall call, NativeRange<T> input, NativeRange<T> output, bool inBackground, string file, int line) where T : unmanaged
    {
        if (inBackground) return Enqueue(call, input.Pin(), output.Pin(), file, line);
        Run(call, file, line);
        return null;
    }
}
