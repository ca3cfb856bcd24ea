using System.Runtime.InteropServices;
using TorchSharp;

namespace Skein.Training.LibTorch;

/// <summary>The body of a parallel loop.</summary>
internal interface IParallelBody
{
    /// <summary>Runs the iterations from <paramref name="begin"/> to before <paramref name="end"/>. An exception ends the process.</summary>
    void Run(long begin, long end);
}

/// <summary>The OpenMP threads that LibTorch runs its operators on. Each thread that calls an operator gets a team of its own.</summary>
/// <remarks>
/// Between operators a team spins for a few milliseconds, but only while all teams together have no more threads than there are cores.
/// Otherwise GNU OpenMP puts them to sleep at once, and waking them costs more than a small operator. So only the training thread should
/// have a team: prefetching uses one thread, as a <c>DataLoader</c> worker does.
/// Where the functions are not exported, loops run on the calling thread and teams are left alone.
/// </remarks>
internal static unsafe class IntraOpThreads
{
    private const int SoftPause = 1;

    private static readonly delegate* unmanaged<long, long, long, delegate* unmanaged<long, long, nint, void>, nint, int> ParallelFor =
        (delegate* unmanaged<long, long, long, delegate* unmanaged<long, long, nint, void>, nint, int>)NativeLibTorch.FindExport(
            "torch_parallel_for");

    private static readonly delegate* unmanaged<int, int> Pause =
        (delegate* unmanaged<int, int>)NativeLibTorch.FindExport("omp_pause_resource_all");

    private static readonly delegate* unmanaged<int, void> SetCount =
        (delegate* unmanaged<int, void>)NativeLibTorch.FindExport("omp_set_num_threads");

    /// <summary>Runs <paramref name="count"/> iterations on this thread's team, at least <paramref name="grain"/> on each thread.</summary>
    public static void For(long count, long grain, IParallelBody body)
    {
        if (count <= grain || ParallelFor is null || torch.get_num_threads() == 1)
        {
            body.Run(0, count);
            return;
        }

        using var handle = new GCHandle<IParallelBody>(body);
        int error = ParallelFor(0, count, grain, &RunRange, GCHandle<IParallelBody>.ToIntPtr(handle));
        if (error != 0) throw new InvalidOperationException($"LibTorch's parallel loop failed with error {error}");
    }

    /// <summary>Ends the calling thread's team. Its next parallel operator starts a new one.</summary>
    public static void ReleaseTeam()
    {
        if (Pause is not null) _ = Pause(SoftPause);
    }

    /// <summary>Sets the size of the calling thread's team until the result is disposed. Other threads are not affected.</summary>
    public static Limit Use(int threads)
    {
        // This also makes LibTorch initialize the thread, which would otherwise reset the count.
        var limit = new Limit(torch.get_num_threads());
        if (SetCount is not null) SetCount(threads);
        return limit;
    }

    [UnmanagedCallersOnly]
    private static void RunRange(long begin, long end, nint body) => GCHandle<IParallelBody>.FromIntPtr(body).Target.Run(begin, end);

    /// <summary>Restores the calling thread's number of threads.</summary>
    public readonly struct Limit(int before) : IDisposable
    {
        public void Dispose()
        {
            if (SetCount is not null) SetCount(before);
        }
    }
}
