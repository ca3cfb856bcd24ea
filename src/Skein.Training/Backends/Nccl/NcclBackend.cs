using System.Runtime.CompilerServices;
using Skein.Core.Platform;
using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Backends.Nccl;

/// <summary>Sends tensors from GPU to GPU, through the NCCL communicator of one process group.</summary>
/// <remarks>
/// <para>
/// NCCL is not a <c>Transport</c>: transports carry bytes between host buffers, whereas NCCL replaces the copy to the host, the collective
/// and the copy back. <c>HostBackend</c> is the reference and the fallback. This class calls NCCL's C API from C#, with no native code of
/// Skein's own. The process group broadcasts NCCL's unique ID, and carries flags and agreement checks. Three waits order a step:
/// </para>
/// <list type="number">
/// <item>NCCL's stream waits for an event on the compute stream, so that a call's inputs are ready.</item>
/// <item>The compute stream waits for an event after the call, just before it needs the result. The call's tensors stay referenced until
/// then, so that LibTorch's allocator cannot reuse them.</item>
/// <item>Before the update, the host waits for the last event, and then for all ranks. An aborted call also completes its event, and its
/// rank may have passed garbage on. The ranks also compare a hash of their collectives there, which NCCL does not do.</item>
/// </list>
/// <para>
/// The rules of NCCL's user guide are met as follows:
/// </para>
/// <list type="bullet">
/// <item>A device's communicators need one order of operations. Each group has a communicator, and all those of a rank share one
/// stream.</item>
/// <item>Only one thread at a time may call NCCL for a device. The training thread and the watchdog share a lock.</item>
/// <item>A safe abort needs a nonblocking communicator, and no thread inside NCCL. The abort takes the lock, and goes ahead without it only
/// if a call has been stuck for 10 seconds.</item>
/// <item>An abort drops unfinished operations. A rank that ends without an error calls <c>ncclCommDestroy</c>, which completes them.</item>
/// <item>After <c>ncclInProgress</c>, a kernel may not be on its stream yet. The call is polled before its event is recorded.</item>
/// <item>A send blocks its stream, and messages have no tags. <c>MessageOrder</c> gives all pipeline stages one order of messages.</item>
/// <item>After an asynchronous error, a call may never complete, or be wrong. The watchdog polls <c>ncclCommGetAsyncError</c>, and so does
/// each step before its update.</item>
/// </list>
/// <para>
/// The job's failure detector remains the source of truth, and the watchdog reports NCCL's errors and timeouts to it. Once the job has
/// failed, a separate thread aborts the rank's communicators, because the watchdog itself can block in CUDA. An abort can wait for the
/// host's other ranks, so after an error, a rank waits only 10 seconds for it. In an elastic job, a failed step restores batch
/// normalization's running statistics, and each generation creates new communicators.
/// </para>
/// <para>
/// With one stream, the axes of a mesh do not communicate at the same time. Skein neither authenticates nor encrypts NCCL's traffic, so it
/// is no default between hosts. NCCL starts a thread for each call of a nonblocking communicator. That cost is unmeasured;
/// <c>NCCL_COMM_BLOCKING=1</c> avoids it, but gives up the safe abort.
/// </para>
/// <para>
/// NCCL carries data, sharded, tensor, sequence and pipeline parallelism, their meshes, Muon's matrices and <c>SyncBatchNorm</c>. Host
/// memory still carries model and buffer broadcasts, checkpoints, elastic recovery, Muon with an offloaded optimizer, and a program's own
/// <c>ProcessGroup</c> calls. The flight recorder and the reported bytes and communication times cover only that traffic. The backends'
/// results differ by rounding, but replicas stay bitwise equal. Each kind of call is compared with the host backend before a communicator
/// first uses it, and a difference fails the job.
/// </para>
/// <para>
/// The library is LibTorch's copy, or <c>libnccl.so.2</c> on the library path, beside LibTorch or in the <c>nvidia</c> folder of PyTorch's
/// wheels. Variables such as <c>NCCL_DEBUG</c> apply.
/// </para>
/// </remarks>
internal sealed class NcclBackend(ProcessGroup group, NcclQueue queue) : TensorBackend(group)
{
    private static readonly ConditionalWeakTable<ProcessGroup, NcclBackend> Opened = [];

    private readonly HashSet<TensorCallKind> tested = [];
    private nint communicator;

    // A hash of the collectives so far. NCCL itself does not compare the ranks' calls.
    private long history;
    private NcclTransfer? lastCollective;

    public override bool MatchesByOrder => true;

    /// <summary>Whether the present calls are those of <see cref="NcclSelfTest"/>.</summary>
    public bool IsTesting { get; set; }

    /// <summary>Why this process cannot use NCCL; null if the libraries are there.</summary>
    public static string? Problem =>
        HostSystem.Refusal("NCCL", "run the job there") ?? CudaRuntime.Library.Problem ?? Nccl.Library.Problem;

    private int Gpu => queue.Device;

    /// <inheritdoc cref="TensorBackend.Of"/>
    /// <exception cref="InvalidOperationException">A rank cannot use NCCL, or the self-test has failed. Thrown on all ranks.</exception>
    public static NcclBackend Open(ProcessGroup group, Device device, ReadOnlySpan<TensorCallKind> uses)
    {
        NcclBackend backend = Opened.GetValue(group, _ => Create(group, device));
        foreach (TensorCallKind kind in (TensorCallKind[])[TensorCallKind.AllReduce, .. uses])
        {
            if (!backend.tested.Contains(kind)) NcclSelfTest.Run(backend, device, kind, ScalarType.Float32);
            backend.tested.Add(kind);
        }

        return backend;
    }

    /// <summary>Returns the GPU of a group's communicator; null if the group has none.</summary>
    public static Device? FindDevice(ProcessGroup group) =>
        Opened.TryGetValue(group, out NcclBackend? backend) ? new Device(DeviceType.CUDA, backend.Gpu) : null;

    /// <summary>
    /// Returns once the NCCL calls so far have succeeded on all ranks of a mesh's groups. Call it before their results change anything that
    /// outlives a failure. A local check would not do, since an aborted rank may have passed garbage on. Collective.
    /// </summary>
    /// <exception cref="SkeinException">The job has failed, so the results are undefined.</exception>
    public static void Confirm(IReadOnlyList<ProcessGroup> groups)
    {
        for (int i = 0; i < groups.Count; i++)
        {
            if (Opened.TryGetValue(groups[i], out NcclBackend? backend)) backend.Confirm();
        }
    }

    /// <summary>Returns the ID of a new communicator. Collective.</summary>
    /// <exception cref="InvalidOperationException">A rank cannot use NCCL. Thrown on all ranks.</exception>
    public static unsafe Nccl.UniqueId AgreeOnId(ProcessGroup group, Device device)
    {
        Nccl.UniqueId id = default;
        string? own = device.type != DeviceType.CUDA ? $"its model is on {device}; move the model to a GPU"
            : Problem is { } missing ? $"{missing}; install it"
            : group.Rank == 0 && Nccl.GetUniqueId(&id) is not Nccl.Success and var error ? $"{Nccl.Describe(error)}; set NCCL_DEBUG=WARN"
            : null;
        foreach ((int rank, string? problem) in group.Members.Zip(group.GatherObjects(own)))
        {
            if (problem is null) continue;
            throw new InvalidOperationException($"rank {rank} cannot use NCCL: {problem}, or use the host backend");
        }

        group.Broadcast<byte>(id);
        return id;
    }

    /// <summary>Creates the communicator, with the other ranks but without the process group.</summary>
    public void Connect(Nccl.UniqueId id) => communicator = queue.Connect(Group, id);

    /// <summary>Blocks the host until the calls so far have succeeded on this rank.</summary>
    public void ConfirmLocally() => queue.Confirm(lastCollective!);

    /// <summary>Frees the communicator, and disposes the queue.</summary>
    public void Close()
    {
        if (communicator != 0) queue.Disconnect(communicator);
        queue.Dispose();
    }

    public override ITransfer Start(in TensorCall call, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
    {
        ObjectDisposedException.ThrowIf(Group.IsDisposed, Group);
        (TensorCallKind kind, nint input, nint output, int peer) = (call.Kind, Address(call.Input), Address(call.Output), call.Peer ?? 0);
        (int type, long count) = call.Reduces
            ? (TypeOf(call.Input.dtype), call.Output.numel())
            : (Nccl.Uint8, call.Input.numel() * call.Input.ElementSize);
        int operation = call.Operation switch
        {
            ReduceOperation.Min => Nccl.Min,
            ReduceOperation.Max => Nccl.Max,
            ReduceOperation.Product => Nccl.Prod,
            _ => Nccl.Sum,
        };
        // Dividing first, as PyTorch's DDP does, keeps a float16 sum from overflowing.
        if (call.Operation == ReduceOperation.Average) call.Input.div_(Group.WorldSize);
        var transfer = new NcclTransfer(Group, queue.Device, call)
        {
            TimeoutRemedy = IsTesting ? NcclAdvice.ForHungSelfTest : NcclAdvice.ForTimeout,
        };
        long[]? counts = call.Counts;
        long[]? sentCounts = call.SentCounts;
        if (call.Peer is null)
        {
            // The ranks of an all-to-all have no size in common.
            long size = kind == TensorCallKind.AllToAll ? 0 : counts?.Sum() ?? count;
            history = unchecked((history * 1099511628211) + (size << 12) + ((int)kind << 8) + (type << 4) + (int)call.Operation);
            lastCollective = transfer;
        }

        queue.Enqueue(transfer, stream => kind switch
        {
            TensorCallKind.AllReduce => Nccl.AllReduce(input, output, (nuint)count, type, operation, communicator, stream),
            TensorCallKind.AllToAll => NcclUnevenCalls.AllToAll(input, sentCounts!, output, counts!, communicator, stream),
            TensorCallKind.AllGather when counts is not null => NcclUnevenCalls.AllGather(input, output, counts, communicator, stream),
            TensorCallKind.AllGather => Nccl.AllGather(input, output, (nuint)count, type, communicator, stream),
            TensorCallKind.ReduceScatter => Nccl.ReduceScatter(input, output, (nuint)count, type, operation, communicator, stream),
            TensorCallKind.Send => Nccl.Send(input, (nuint)count, type, peer, communicator, stream),
            _ => Nccl.Recv(output, (nuint)count, type, peer, communicator, stream),
        });
        return transfer;
    }

    private static NcclBackend Create(ProcessGroup group, Device device)
    {
        Nccl.UniqueId id = AgreeOnId(group, device);
        var backend = new NcclBackend(group, NcclQueue.Acquire(group.Communicator, device.index));
        group.Disposing += backend.Close;
        backend.Connect(id);
        return backend;
    }

    private static int TypeOf(ScalarType type) => type switch
    {
        ScalarType.Float16 => Nccl.Float16,
        ScalarType.BFloat16 => Nccl.Bfloat16,
        ScalarType.Float32 => Nccl.Float32,
        ScalarType.Float64 => Nccl.Float64,
        _ => throw new NotSupportedException($"the NCCL backend reduces only floating-point tensors, not {type}: convert the model"),
    };

    private nint Address(Tensor tensor) => tensor.device_type == DeviceType.CUDA && tensor.device_index == queue.Device
        ? BorrowedTensor.Address(tensor)
        : throw new NotSupportedException(
            $"this rank uses NCCL on cuda:{queue.Device}, but a tensor is on {tensor.device}: keep each rank on one GPU, or use the host "
            + "backend");

    private void Confirm()
    {
        ConfirmLocally();
        if (ValueCollectives.AllEqual(Group, history)) return;
        IEnumerable<string> calls = Group.GatherObjects($"{lastCollective} on rank {Group.Communicator.Rank}");
        throw Group.Communicator.Fail(new CollectiveMismatchException(
            $"the ranks made different collectives, ending with {string.Join(" and ", calls)}; all ranks have to make the same calls"));
    }
}
