using System.Runtime.InteropServices;
using TorchSharp;

namespace Skein.Training.LibTorch;

/// <summary>Work that a team of threads divides.</summary>
internal interface IParallelBody
{
    /// <summary>Does share <paramref name="thread"/> of <paramref name="threads"/>. An exception ends the process.</summary>
    void Run(int thread, int threads);
}

/// <summary>The OpenMP threads that LibTorch runs its operators on. Each thread that calls an operator gets a team of its own.</summary>
/// <remarks>
/// Between operators a team spins for a few milliseconds, but only while all teams together have no more threads than there are cores.
/// Otherwise GNU OpenMP puts them to sleep at once, and waking them costs more than a small operator. So only the training thread
/// should have a team: prefetching uses one thread, as a <c>DataLoader</c> worker does.
/// Where the functions are not exported, all work runs on the calling thread and teams are left alone.
/// <para>For the same reason, a trainer ends the team of the thread that starts it.</para>
/// </remarks>
internal static unsafe class IntraOpThreads
{
    // LibTorch's own limit for elementwise operators.
    private const int GrainSize = 32_768;
    private const int SoftPause = 1;

    private static readonly delegate* unmanaged<long, long, long, delegate* unmanaged<long, long, nint, void>, nint, int> ParallelFor =
        (delegate* unmanaged<long, long, long, delegate* unmanaged<long, long, nint, void>, nint, int>)NativeLibTorch.FindExport(
            new("torch_parallel_for"));

    // Only for GNU OpenMP. Intel's, which has the kmp functions, does not need it, and then hangs at the end of a training.
    private static readonly delegate* unmanaged<int, int> Pause = NativeLibTorch.FindExport(new("kmp_set_blocktime")) != 0
        ? null
        : (delegate* unmanaged<int, int>)NativeLibTorch.FindExport(new("omp_pause_resource_all"));

    private static readonly delegate* unmanaged<int, void> SetCount =
        (delegate* unmanaged<int, void>)NativeLibTorch.FindExport(new("omp_set_num_threads"));

    // Its handler runs on each thread that enters or leaves an async flow with this value.
    private static readonly AsyncLocal<bool> ReleasesPoolTeams = new(static change =>
    {
        if (!change.CurrentValue && Thread.CurrentThread.IsThreadPoolThread) ReleaseTeam();
    });

    /// <summary>Runs one share of the work on each thread of the calling thread's team, and waits for all.</summary>
    /// <param name="body">The work.</param>
    /// <param name="elements">Its size. Small work stays on the calling thread.</param>
    public static void Run(IParallelBody body, long elements)
    {
        int threads = ParallelFor is null || elements < GrainSize ? 1 : torch.get_num_threads();
        if (threads == 1)
        {
            body.Run(0, 1);
            return;
        }

        using var handle = new GCHandle<IParallelBody>(body);
        var call = new Call(handle, threads);
        int error = ParallelFor(0, threads, 1, &RunShares, (nint)(&call));
        if (error != 0) throw new InvalidOperationException($"LibTorch's parallel loop failed with error {error}");
    }

    /// <summary>Ends the calling thread's team. Its next parallel operator starts a new one.</summary>
    public static void ReleaseTeam()
    {
        if (Pause is not null) _ = Pause(SoftPause);
    }

    /// <summary>Makes each thread of the pool end its team when it leaves the calling async method, or a task that this starts.</summary>
    public static void ReleaseTeamsOfPool() => ReleasesPoolTeams.Value = true;

    /// <summary>Sets the size of the calling thread's team until the result is disposed. Other threads are not affected.</summary>
    public static Limit Use(int threads)
    {
        // This also makes LibTorch initialize the thread, which would otherwise reset the count.
        var limit = new Limit(torch.get_num_threads());
        if (SetCount is not null) SetCount(threads);
        return limit;
    }

    [UnmanagedCallersOnly]
    private static void RunShares(long begin, long end, nint context)
    {
        Call call = *(Call*)context;
        for (long share = begin; share < end; share++) call.Body.Target.Run((int)share, call.Threads);
    }

    private readonly record struct Call(GCHandle<IParallelBody> Body, int Threads);

    /// <summary>Restores the calling thread's number of threads.</summary>
    public readonly struct Limit(int before) : IDisposable
    {
        public void Dispose()
        {
            if (SetCount is not null) SetCount(before);
        }
    }
}
