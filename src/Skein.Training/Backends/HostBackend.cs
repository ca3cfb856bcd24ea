using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Collectives.Primitives;
using static TorchSharp.torch;

namespace Skein.Training.Backends;

/// <summary>
/// The basic backend, and the reference for NCCL: the process group's own collectives. CPU tensors are used in place. Others are staged
/// through pinned memory, for which the host waits once in each call that sends.
/// </summary>
internal sealed class HostBackend(ProcessGroup group) : TensorBackend(group)
{
    public override ITransfer Start(in TensorCall call, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0) =>
        Begin(call, inBackground: true, file, line);

    public override void Run(in TensorCall call, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
    {
        if (HostStaging.IsAddressable(call.Input) && HostStaging.IsAddressable(call.Output)) Dispatch(call, false, file, line);
        else Begin(call, inBackground: false, file, line).Wait();
    }

    private Transfer Begin(TensorCall call, bool inBackground, string file, int line)
    {
        var transfer = new Transfer(file);
        if (Group.WorldSize == 1 && call.Peer is null)
        {
            using Tensor own = call.Input.view(call.Output.shape);
            call.Output.copy_(own);
            return transfer;
        }

        TensorCall staged = call;
        if (call.Kind != TensorCallKind.Receive && !HostStaging.IsAddressable(call.Input))
        {
            staged = staged with { Input = transfer.Sent = HostStaging.NewBuffer(call.Input) };
            HostStaging.Download(call.Input, staged.Input, file);
        }

        if (call.Kind != TensorCallKind.Send && !HostStaging.IsAddressable(call.Output))
        {
            staged = staged with { Output = call.Kind == TensorCallKind.AllReduce ? staged.Input : HostStaging.NewBuffer(call.Output) };
            transfer.Result = (staged.Output, call.Output.alias().DetachFromDisposeScope());
        }

        transfer.Handle = Dispatch(staged, inBackground, file, line);
        return transfer;
    }

    private CollectiveHandle? Dispatch(in TensorCall call, bool inBackground, string file, int line) =>
        (call.Reduces ? call.Input.dtype : ScalarType.Byte) switch
        {
            ScalarType.Float32 => Dispatch<float>(call, inBackground, file, line),
            ScalarType.Float64 => Dispatch<double>(call, inBackground, file, line),
            ScalarType.Float16 => Dispatch<Half>(call, inBackground, file, line),
            ScalarType.BFloat16 => Dispatch<BFloat16>(call, inBackground, file, line),
            ScalarType.Int32 => Dispatch<int>(call, inBackground, file, line),
            ScalarType.Int64 => Dispatch<long>(call, inBackground, file, line),
            ScalarType.Byte => Dispatch<byte>(call, inBackground, file, line),
            var type => throw new NotSupportedException(
                $"cannot all-reduce tensors of type {type}: convert them first, for example with tensor.to(ScalarType.Float32)"),
        };

    private CollectiveHandle? Dispatch<T>(in TensorCall call, bool inBackground, string file, int line) where T : unmanaged
    {
        // A message has one tensor, which is staged only on the side that the call uses.
        NativeRange<T> input = call.Kind == TensorCallKind.Receive ? default : TensorMemory.Range<T>(call.Input);
        NativeRange<T> output = call.Kind == TensorCallKind.Send ? default : TensorMemory.Range<T>(call.Output);
        return call.Kind switch
        {
            TensorCallKind.AllReduce => Group.AllReduceNative(output, call.Operation, call.ToleratesRounding, inBackground, file, line),
            TensorCallKind.AllGather => Group.AllGatherNative(input, output, call.Counts, inBackground, file, line),
            TensorCallKind.ReduceScatter => Group.ReduceScatterNative(input, output, call.Operation, inBackground, file, line),
            TensorCallKind.AllToAll => Group.AllToAllNative(input, output, call.SentCounts, call.Counts, inBackground, file, line),
            TensorCallKind.Send => Group.SendNative(input, call.Peer!.Value, call.Tag, inBackground, file, line),
            _ => Group.RecvNative(output, call.Peer!.Value, call.Tag, inBackground, file, line),
        };
    }

    private sealed class Transfer(string site) : ITransfer
    {
        public CollectiveHandle? Handle { get; set; }

        /// <summary>The staging buffer of the input, if it needs one.</summary>
        public Tensor? Sent { get; set; }

        /// <summary>The staging buffer of the output, if it needs one, and the output.</summary>
        public (Tensor Host, Tensor Output)? Result { get; set; }

        public bool IsCompleted => Handle?.IsCompleted ?? true;

        public void Wait()
        {
            Handle?.Wait();
            if (Result is var (host, output)) HostStaging.UploadBuffer(host, output, site);
            Free();
        }

        public void Abandon()
        {
            Handle?.AsTask().ContinueWith(static _ => { }, TaskScheduler.Default).Wait();
            Free();
        }

        private void Free()
        {
            Sent?.Dispose();
            Result?.Host.Dispose();
            Result?.Output.Dispose();
        }
    }
}
