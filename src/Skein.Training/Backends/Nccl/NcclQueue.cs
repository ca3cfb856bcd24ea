using System.Diagnostics;
using System.Runtime.CompilerServices;
using Skein.Collectives.Membership;
using Skein.Core.Notices;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Training.Backends.Nccl;

/// <summary>
/// The NCCL calls of one rank, and the watchdog that aborts them. All communicators of the rank share one stream, because NCCL can deadlock
/// unless their kernels run in one order. Apart from the watchdog, one thread at a time uses it.
/// </summary>
internal sealed class NcclQueue : IDisposable
{
    private static readonly ConditionalWeakTable<Communicator, NcclQueue> Queues = [];
    private static readonly TimeSpan WatchInterval = TimeSpan.FromMilliseconds(100), Grace = TimeSpan.FromSeconds(2);

    private readonly Communicator hostCommunicator;
    private readonly TimeSpan? trialTimeout;
    private readonly CudaStream stream;
    private readonly CudaEvent inputsReady;
    private readonly Thread watchdog;
    private readonly ManualResetEventSlim closed = new();
    private readonly CancellationTokenRegistration onFailure;
    private readonly Lazy<Task> abort;

    // NCCL allows one call at a time on a device, including the abort.
    private readonly Lock calling = new();
    private volatile nint[] communicators = [];
    private volatile bool isAborted;
    private bool isStuck;
    private int users;
    private SkeinException? trialFailure;

    // Guards the queue and its events against the watchdog. The abort does not need it.
    private readonly Lock gate = new();
    private readonly Queue<NcclTransfer> pending = new();

    private NcclQueue(Communicator hostCommunicator, int device, TimeSpan? trialTimeout)
    {
        this.hostCommunicator = hostCommunicator;
        this.trialTimeout = trialTimeout;
        stream = CudaStream.Rent(device);
        inputsReady = new CudaEvent(device);
        abort = new(() => InBackground(AbortAll));
        // Not left to the watchdog: even its queries can block in CUDA while a kernel waits for a lost peer.
        onFailure = hostCommunicator.Failed.Register(StartAbort);
        watchdog = new Thread(Watch) { Name = "skein nccl watchdog", IsBackground = true };
        watchdog.Start();
    }

    /// <summary>Holds up the two streams at every call of this process, to test that results do not depend on their timing.</summary>
    public static (TimeSpan Compute, TimeSpan Nccl) Delays { get; set; }

    public int Device => stream.Device;

    private TimeSpan Timeout => trialTimeout ?? hostCommunicator.Options.Timeout;

    private bool EndsWell =>
        !hostCommunicator.Failed.IsCancellationRequested && !hostCommunicator.IsLeavingAfterError
        && Volatile.Read(ref trialFailure) is null;

    /// <summary>Returns the queue of a job, which lives until every caller has disposed it.</summary>
    public static NcclQueue Acquire(Communicator hostCommunicator, int device)
    {
        NcclQueue queue = Queues.GetValue(hostCommunicator, _ => new NcclQueue(hostCommunicator, device, trialTimeout: null));
        queue.users++;
        return queue;
    }

    /// <summary>Creates the queue of an <see cref="NcclTrial"/>, whose failures do not fail the job.</summary>
    public static NcclQueue CreateForTrial(Communicator hostCommunicator, int device, TimeSpan timeout) =>
        new(hostCommunicator, device, timeout) { users = 1 };

    /// <summary>Fails the job, or only the trial, which aborts all calls. Returns the first failure. Thread-safe.</summary>
    public SkeinException Fail(Exception error)
    {
        if (trialTimeout is null) return hostCommunicator.Fail(error);
        Interlocked.CompareExchange(ref trialFailure, error as SkeinException ?? new JobAbortedException(error.Message), null);
        StartAbort();
        return trialFailure;
    }

    /// <summary>Creates a communicator. Collective.</summary>
    public unsafe nint Connect(ProcessGroup group, Nccl.UniqueId id)
    {
        Enqueue(new NcclTransfer(group, Device, null) { TimeoutRemedy = NcclAdvice.ForHungStart }, _ =>
        {
            nint created = 0;
            int result = Nccl.CommInit(&created, group.WorldSize, id, group.Rank);
            if (created != 0) communicators = [.. communicators, created];
            return result;
        });
        return communicators[^1];
    }

    /// <summary>Enqueues a call after the operators on the compute stream. <paramref name="call"/> gets the stream to use.</summary>
    /// <exception cref="SkeinException">The call or the job has failed.</exception>
    public void Enqueue(NcclTransfer transfer, Func<nint, int> call)
    {
        RetireCompleted();
        var compute = CudaStream.Current(Device);
        inputsReady.Record(compute);
        stream.Wait(inputsReady);
        compute.Delay(Delays.Compute);
        stream.Delay(Delays.Nccl);
        lock (gate) pending.Enqueue(transfer);
        try
        {
            // A nonblocking communicator may enqueue its kernel later, and the event must come after that kernel.
            int result = Call(call);
            for (SpinWait spin = default; result == Nccl.InProgress; spin.SpinOnce(sleep1Threshold: 1000)) result = Call(_ => State());
            if (result != Nccl.Success) throw Fail(ErrorOf(transfer, result));
        }
        finally
        {
            var done = new CudaEvent(Device);
            done.Record(stream);
            lock (gate) transfer.Done = done;
        }
    }

    /// <summary>Blocks the host until every call has succeeded on this rank. <paramref name="last"/> is named in the error.</summary>
    /// <exception cref="SkeinException">A call or the job has failed.</exception>
    public void Confirm(NcclTransfer last)
    {
        Drain();
        // The watchdog polls only while a call is unfinished, and would miss an error whose kernel has ended.
        if (Call(_ => State()) is not Nccl.Success and var state) throw Fail(ErrorOf(last, state));
    }

    /// <summary>Frees a communicator. After an error it is aborted, which does not wait for unmatched calls.</summary>
    public void Disconnect(nint communicator)
    {
        try
        {
            // Peers may never match the calls of a rank that leaves after an error of its own.
            if (hostCommunicator.IsLeavingAfterError && FirstUnfinished() is not null) StartAbort();
            Drain();
            WaitForAbort(InBackground(() =>
            {
                lock (calling)
                {
                    communicators = [.. communicators.Except([communicator])];
                    if (isAborted) return;
                    // A send may still be on its way when its kernel has ended, and an abort would drop it.
                    if (EndsWell && Nccl.CommState(communicator) == Nccl.Success) Nccl.CommDestroy(communicator);
                    else Nccl.CommAbort([communicator]);
                }
            }));
        }
        catch (InvalidOperationException error)
        {
            // After a device error, every CUDA call fails. The group must still be disposed.
            Fail(error);
        }
    }

    public void Dispose()
    {
        if (--users > 0) return;
        if (trialTimeout is null) Queues.Remove(hostCommunicator);
        closed.Set();
        onFailure.Dispose();
        if (!WaitForAbort(abort.Value) || !watchdog.Join(Timeout)) return;
        while (pending.TryDequeue(out NcclTransfer? transfer)) transfer.Retire();
        inputsReady.Dispose();
        stream.Return();
        closed.Dispose();
    }

    private void ThrowIfFailed()
    {
        hostCommunicator.ThrowIfFailed();
        if (Volatile.Read(ref trialFailure) is { } failure) throw failure;
    }

    private int Call(Func<nint, int> call)
    {
        ThrowIfFailed();
        while (!calling.TryEnter(WatchInterval)) ThrowIfFailed();
        try
        {
            if (!isAborted) return call(stream.Handle);
        }
        finally
        {
            calling.Exit();
        }

        throw Fail(new JobAbortedException(
            $"rank {hostCommunicator.Rank} has aborted its NCCL communicators{hostCommunicator.ReasonOf(hostCommunicator.Rank)}"));
    }

    private int State() => communicators.Select(Nccl.CommState).FirstOrDefault(static state => state != Nccl.Success);

    private void Drain()
    {
        pending.LastOrDefault()?.Done?.Synchronize();
        RetireCompleted();
    }

    private void RetireCompleted()
    {
        while (pending.TryPeek(out NcclTransfer? first) && first.Done is { IsComplete: true })
        {
            lock (gate) pending.Dequeue();
            first.Retire();
        }
    }

    private NcclTransfer? FirstUnfinished()
    {
        lock (gate) return pending.FirstOrDefault(static transfer => transfer.Done is not { IsComplete: true });
    }

    // A lost peer often shows as a network error first. An elastic job recovers only if it is reported as the loss that it is.
    private SkeinException ErrorOf(NcclTransfer transfer, int result)
    {
        string error = Nccl.Describe(result);
        return hostCommunicator.AwaitFailure(hostCommunicator.Rank) ?? Departure(transfer) ?? (SkeinException)new JobAbortedException(
            $"{transfer} failed on rank {hostCommunicator.Rank} (cuda:{Device}) with {error}; "
            + $"{NcclAdvice.ForError(error, RankDevice.IsIsolated)}");
    }

    private PeerLostException? Departure(NcclTransfer transfer) => transfer.Peers
        .Where(peer => hostCommunicator.StateOf(peer) == PeerState.Left)
        .Select(peer => new PeerLostException(
            $"rank {peer} left the job while rank {hostCommunicator.Rank} waited for it in {transfer}{hostCommunicator.ReasonOf(peer)}"))
        .FirstOrDefault();

    private void Watch()
    {
        (NcclTransfer? Transfer, long Since) oldest = default;
        try
        {
            while (!closed.Wait(WatchInterval))
            {
                ThrowIfFailed();
                if (FirstUnfinished() is not { } transfer) continue;
                if (transfer != oldest.Transfer) oldest = (transfer, Stopwatch.GetTimestamp());
                Check(transfer, Stopwatch.GetElapsedTime(oldest.Since));
            }
        }
        catch (Exception error) when (error is SkeinException or InvalidOperationException)
        {
            // In this order: a thread that the abort releases must find that the job has failed.
            Fail(error);
            StartAbort();
        }
    }

    private void Check(NcclTransfer transfer, TimeSpan waited)
    {
        if (calling.TryEnter())
        {
            int state = isAborted ? Nccl.Success : State();
            calling.Exit();
            if (state is not (Nccl.Success or Nccl.InProgress)) throw ErrorOf(transfer, state);
        }

        if (waited > Grace && Departure(transfer) is { } departure) throw departure;
        if (waited <= Timeout) return;
        throw new CollectiveTimeoutException(
            $"rank {hostCommunicator.Rank} waited {waited.TotalSeconds:F0} s for rank {RankList.Format(transfer.Peers)} in {transfer}; "
            + transfer.TimeoutRemedy);
    }

    // An abort ends its kernels at once, but may return only when the host's other ranks have aborted too. A frozen rank never does, and
    // the peers of a rank with an error of its own do so only after it has left.
    private bool WaitForAbort(Task aborting)
    {
        long start = Stopwatch.GetTimestamp();
        while (!isStuck && !aborting.Wait(WatchInterval))
        {
            isStuck = Stopwatch.GetElapsedTime(start) > (EndsWell ? Timeout : 5 * Grace);
        }

        return !isStuck;
    }

    private Task InBackground(Action call) => Task.Factory.StartNew(() =>
    {
        try
        {
            // A new thread starts on GPU 0, where NCCL would create a context.
            CudaRuntime.SetDevice(Device);
        }
        catch (InvalidOperationException error)
        {
            Fail(error);
        }

        call();
    }, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);

    private void StartAbort() => _ = abort.Value;

    private void AbortAll()
    {
        // Even a nonblocking call can be stuck in CUDA, behind a kernel that waits for a lost peer. Only the abort releases it.
        bool isAlone = calling.TryEnter(5 * Grace);
        try
        {
            isAborted = true;
            Nccl.CommAbort(communicators);
        }
        finally
        {
            if (isAlone) calling.Exit();
        }
    }
}
