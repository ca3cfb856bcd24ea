using Skein.Collectives;
using Skein.Training.Backends.Nccl;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Training.Tests.Devices;

/// <summary>The waits that order NCCL with the rest of a step.</summary>
public enum StreamWait
{
    None,
    NcclForCompute,
    ComputeForNccl,
    HostForNccl,
}

/// <summary>The ways in which one call of the stand-in can fail.</summary>
public enum NcclFault
{
    None,
    WrongResult,
    Stall,
    NetworkError,

    /// <summary>The call ends with garbage, and only the communicator's state shows it.</summary>
    LateError,

    /// <summary>An abort does not return until the fault is replaced.</summary>
    StuckAbort,
}

/// <summary>Controls <c>tests/stand-in-nccl.cpp</c> and the streams of <c>tests/simulated-cuda.cpp</c>.</summary>
internal static unsafe class StandInNccl
{
    public static ProcessGroupOptions Options { get; } = RankThreads.Defaults with { Backend = CollectiveBackend.Nccl };

    public static long LiveEvents => ((delegate* unmanaged<long>)CudaRuntime.Library["simulatedLiveEvents"])();

    public static long Calls(int device) => ((delegate* unmanaged<int, long>)Nccl.Library["standInCalls"])(device);

    public static long Destroyed(int device) => ((delegate* unmanaged<int, long>)Nccl.Library["standInDestroyed"])(device);

    public static void FailNextCall(int device, NcclFault fault) =>
        ((delegate* unmanaged<int, int, void>)Nccl.Library["standInFault"])(device, (int)fault);

    public static void Ignore(StreamWait wait) => ((delegate* unmanaged<int, void>)CudaRuntime.Library["simulatedIgnoreWaits"])((int)wait);

    public static void BlockQuery() => ((delegate* unmanaged<void>)CudaRuntime.Library["simulatedBlockQuery"])();

    public static void Reset()
    {
        Ignore(StreamWait.None);
        NcclQueue.Delays = default;
    }
}
