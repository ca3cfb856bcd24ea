using System.Runtime.CompilerServices;
using Skein.Collectives;
using Skein.Core.Platform;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Sends tensors from GPU to GPU, through the NCCL communicator of one process group.</summary>
internal sealed class NcclBackend : TensorBackend
{
    private static readonly ConditionalWeakTable<ProcessGroup, NcclBackend> Opened = [];

    private readonly NcclQueue queue;
    private readonly nint communicator;
    private readonly HashSet<TensorCallKind> tested = [];

    // A hash of the collectives so far. NCCL itself does not compare the ranks' calls.
    private long history;
    private NcclTransfer? lastCollective;

    private NcclBackend(ProcessGroup group, Device device) : base(group)
    {
        Nccl.UniqueId id = AgreeOnId(group, device);
        queue = NcclQueue.Acquire(group.Job, device.index);
        group.Disposing += () =>
        {
            if (communicator != 0) queue.Disconnect(communicator);
            queue.Dispose();
        };
        communicator = queue.Connect(group, id);
    }

    public override bool MatchesByOrder => true;

    /// <summary>Whether the present calls are those of <see cref="NcclSelfTest"/>.</summary>
    public bool IsTesting { get; set; }

    /// <summary>Why this process cannot use NCCL; null if the libraries are there.</summary>
    public static string? Problem =>
        HostSystem.Refusal("NCCL", "run the job there") ?? CudaRuntime.Library.Problem ?? Nccl.Library.Problem;

    /// <inheritdoc cref="TensorBackend.Of"/>
    /// <exception cref="InvalidOperationException">A rank cannot use NCCL, or the self-test has failed. Thrown on all ranks.</exception>
    public static NcclBackend Open(ProcessGroup group, Device device, ReadOnlySpan<TensorCallKind> uses)
    {
        NcclBackend backend = Opened.GetValue(group, _ => new NcclBackend(group, device));
        foreach (TensorCallKind kind in (TensorCallKind[])[TensorCallKind.AllReduce, .. uses])
        {
            if (!backend.tested.Contains(kind)) NcclSelfTest.Run(backend, device, kind, ScalarType.Float32);
            backend.tested.Add(kind);
        }

        return backend;
    }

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
        if (call.Peer is null)
        {
            history = unchecked((history * 1099511628211) + (count << 12) + ((int)kind << 8) + (type << 4) + (int)call.Operation);
            lastCollective = transfer;
        }

        queue.Enqueue(transfer, stream => kind switch
        {
            TensorCallKind.AllReduce => Nccl.AllReduce(input, output, (nuint)count, type, operation, communicator, stream),
            TensorCallKind.AllGather => Nccl.AllGather(input, output, (nuint)count, type, communicator, stream),
            TensorCallKind.ReduceScatter => Nccl.ReduceScatter(input, output, (nuint)count, type, operation, communicator, stream),
            TensorCallKind.Send => Nccl.Send(input, (nuint)count, type, peer, communicator, stream),
            _ => Nccl.Recv(output, (nuint)count, type, peer, communicator, stream),
        });
        return transfer;
    }

    private static unsafe Nccl.UniqueId AgreeOnId(ProcessGroup group, Device device)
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
        queue.Confirm(lastCollective!);
        Span<long> extremes = [history, ~history];
        Group.AllReduce(extremes, ReduceOperation.Max);
        if (extremes[0] == ~extremes[1]) return;
        IEnumerable<string> calls = Group.GatherObjects($"{lastCollective} on rank {Group.Job.Rank}");
        throw Group.Job.Fail(new CollectiveMismatchException(
            $"the ranks made different collectives, ending with {string.Join(" and ", calls)}; all ranks have to make the same calls"));
    }
}
