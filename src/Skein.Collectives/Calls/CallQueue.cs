namespace Skein.Collectives.Calls;

/// <summary>
/// Runs the calls of one group one at a time, in the order they were made. A blocking call runs on the caller's
/// thread when nothing is ahead of it, which saves two thread switches and takes no lock; all others run on a thread of the
/// group's own, started with the first of them. Thread-safe.
/// </summary>
/// <remarks>
/// Each collective has a blocking form, because a 4 KiB all-reduce in shared memory takes only 2 to 4 µs, and an asynchronous form for
/// overlap with computation. A single asynchronous form that starts when awaited was rejected: a program that calls a collective, computes
/// and then awaits the result would silently get no overlap.
/// </remarks>
internal sealed class CallQueue(Action<CollectiveCall, bool> execute, string threadName)
{
    private readonly object gate = new();
    private readonly Queue<CollectiveCall> pending = [];
    private Thread? thread;

    /// <summary>The calls that have not ended: those in the queue, and one that runs.</summary>
    private int unfinished;
    private volatile bool closed;

    /// <summary>Returns when the call has been made, on whichever thread, after all that were there before it.</summary>
    public void RunInTurn(CollectiveCall call)
    {
        if (Interlocked.CompareExchange(ref unfinished, 1, 0) != 0)
        {
            CollectiveHandle handle = call.Handle = new CollectiveHandle();
            Enqueue(call);
            handle.Wait();
            call.Handle = null;
            return;
        }

        try
        {
            ObjectDisposedException.ThrowIf(closed, typeof(ProcessGroup));
            execute(call, true);
        }
        finally
        {
            Release();
        }
    }

    public void Enqueue(CollectiveCall call)
    {
        lock (gate)
        {
            ObjectDisposedException.ThrowIf(closed, typeof(ProcessGroup));
            Interlocked.Increment(ref unfinished);
            pending.Enqueue(call);
            if (thread is null)
            {
                thread = new Thread(Work) { IsBackground = true, Name = threadName };
                thread.Start();
            }

            // Else whoever runs now will do it at its end.
            if (Volatile.Read(ref unfinished) == pending.Count) Monitor.PulseAll(gate);
        }

        // Where the caller computes on every core, the group's thread would wait out its time slice, and the link would stay idle.
        Thread.Yield();
    }

    /// <summary>Refuses further calls, and returns when those made before have finished.</summary>
    public void Close()
    {
        lock (gate)
        {
            closed = true;
            Monitor.PulseAll(gate);
            // Either this sees that a blocking call has ended, or its thread sees that it has to say so.
            Interlocked.MemoryBarrier();
            // A blocking call on another thread still uses what is freed after this.
            while (Volatile.Read(ref unfinished) > 0) Monitor.Wait(gate);
        }

        thread?.Join();
    }

    private void Work()
    {
        while (true)
        {
            CollectiveCall call;
            lock (gate)
            {
                // More than what is in the queue: a blocking call still runs on its caller's thread.
                while (pending.Count == 0 || Volatile.Read(ref unfinished) > pending.Count)
                {
                    if (closed && pending.Count == 0) return;
                    Monitor.Wait(gate);
                }

                call = pending.Dequeue();
            }

            CollectiveHandle handle = call.Handle!;
            Exception? failure = null;
            try
            {
                execute(call, false);
            }
            catch (Exception error)
            {
                // It belongs to whoever awaits the handle; this thread goes on to fail the calls behind it.
                failure = error;
            }

            call.Unpin();
            Release();
            if (failure is null) handle.Complete();
            else handle.Fail(failure);
        }
    }

    private void Release()
    {
        if (Interlocked.Decrement(ref unfinished) == 0 && !closed) return;
        lock (gate) Monitor.PulseAll(gate);
    }
}
