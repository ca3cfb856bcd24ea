using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Training.Backends.Nccl;

/// <summary>NCCL's C API, as declared in <c>nccl.h</c>. Functions return an <c>ncclResult_t</c>.</summary>
/// <remarks>A test compares every constant, structure and function pointer type in this file with the header.</remarks>
internal static unsafe class Nccl
{
    public const int Success = 0, InProgress = 7;
    public const int Sum = 0, Prod = 1, Max = 2, Min = 3;
    public const int Uint8 = 1, Float16 = 6, Float32 = 7, Float64 = 8, Bfloat16 = 9;

    public static NvidiaLibrary Library { get; } = new("ncclGetUniqueId", "libnccl.so.2");

    public static string Version()
    {
        int code = 0;
        _ = ((delegate* unmanaged<int*, int>)Library["ncclGetVersion"])(&code);
        return $"{code / 10000}.{code / 100 % 100}.{code % 100}";
    }

    public static int GetUniqueId(UniqueId* id) => ((delegate* unmanaged<UniqueId*, int>)Library["ncclGetUniqueId"])(id);

    /// <summary>Creates a communicator on the current device. It is nonblocking, and so safe to abort, from NCCL 2.14 on.</summary>
    public static int CommInit(nint* communicator, int ranks, UniqueId id, int rank)
    {
        var config = new Config();
        var configured = (delegate* unmanaged<nint*, int, UniqueId, int, Config*, int>)Library.Find("ncclCommInitRankConfig");
        return configured is not null
            ? configured(communicator, ranks, id, rank, &config)
            : ((delegate* unmanaged<nint*, int, UniqueId, int, int>)Library["ncclCommInitRank"])(communicator, ranks, id, rank);
    }

    /// <summary>Returns the state of a communicator: success, a call in progress, or an asynchronous error.</summary>
    public static int CommState(nint communicator)
    {
        int state = Success;
        var get = (delegate* unmanaged<nint, int*, int>)Library.Find("ncclCommGetAsyncError");
        return get is not null && get(communicator, &state) is not Success and var error ? error : state;
    }

    /// <summary>Completes a communicator's network operations, and frees it. It may wait for the host's other ranks.</summary>
    public static void CommDestroy(nint communicator) => _ = ((delegate* unmanaged<nint, int>)Library["ncclCommDestroy"])(communicator);

    /// <summary>Frees communicators and ends their kernels: in one group, since each abort may wait for the others' kernels.</summary>
    public static void CommAbort(IReadOnlyList<nint> communicators)
    {
        if (communicators.Count > 1) _ = GroupStart();
        foreach (nint communicator in communicators) _ = ((delegate* unmanaged<nint, int>)Library["ncclCommAbort"])(communicator);
        if (communicators.Count > 1) _ = GroupEnd();
    }

    public static int GroupStart() => ((delegate* unmanaged<int>)Library["ncclGroupStart"])();

    public static int GroupEnd() => ((delegate* unmanaged<int>)Library["ncclGroupEnd"])();

    public static int Broadcast(nint input, nint output, nuint count, int type, int root, nint communicator, nint stream) =>
        ((delegate* unmanaged<nint, nint, nuint, int, int, nint, nint, int>)Library["ncclBroadcast"])(
            input, output, count, type, root, communicator, stream);

    public static int AllReduce(nint input, nint output, nuint count, int type, int operation, nint communicator, nint stream) =>
        ((delegate* unmanaged<nint, nint, nuint, int, int, nint, nint, int>)Library["ncclAllReduce"])(
            input, output, count, type, operation, communicator, stream);

    public static int ReduceScatter(nint input, nint output, nuint outputCount, int type, int operation, nint communicator, nint stream) =>
        ((delegate* unmanaged<nint, nint, nuint, int, int, nint, nint, int>)Library["ncclReduceScatter"])(
            input, output, outputCount, type, operation, communicator, stream);

    public static int AllGather(nint input, nint output, nuint inputCount, int type, nint communicator, nint stream) =>
        ((delegate* unmanaged<nint, nint, nuint, int, nint, nint, int>)Library["ncclAllGather"])(
            input, output, inputCount, type, communicator, stream);

    public static int Send(nint input, nuint count, int type, int peer, nint communicator, nint stream) =>
        ((delegate* unmanaged<nint, nuint, int, int, nint, nint, int>)Library["ncclSend"])(input, count, type, peer, communicator, stream);

    public static int Recv(nint output, nuint count, int type, int peer, nint communicator, nint stream) =>
        ((delegate* unmanaged<nint, nuint, int, int, nint, nint, int>)Library["ncclRecv"])(output, count, type, peer, communicator, stream);

    /// <summary>Returns an error and NCCL's latest warning in one line.</summary>
    public static string Describe(int result)
    {
        var name = (delegate* unmanaged<int, nint>)Library.Find("ncclGetErrorString");
        var last = (delegate* unmanaged<nint, nint>)Library.Find("ncclGetLastError");
        string?[] parts = [Marshal.PtrToStringUTF8(name is null ? 0 : name(result)), Marshal.PtrToStringUTF8(last is null ? 0 : last(0))];
        return string.Join(": ", parts.Where(static part => part?.Length > 0).Prepend($"error {result}")).ReplaceLineEndings(" ");
    }

    [InlineArray(128)]
    public struct UniqueId
    {
        private byte first;
    }

    /// <summary><c>ncclConfig_t</c> as of NCCL 2.17. Later versions use defaults for the fields beyond <see cref="Size"/>.</summary>
    [StructLayout(LayoutKind.Sequential)]
    public struct Config()
    {
        private const int Undefined = int.MinValue;

        public nuint Size = (nuint)sizeof(Config);
        public uint Magic = 0xcafebeef, Version = 21700;
        public int Blocking, CgaClusterSize = Undefined, MinCTAs = Undefined, MaxCTAs = Undefined;
        public nint NetName;
    }
}
