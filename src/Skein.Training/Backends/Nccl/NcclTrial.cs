using System.Diagnostics;
using static TorchSharp.torch;

namespace Skein.Training.Backends.Nccl;

/// <summary>Tries NCCL for a job that can do without it. Neither an error nor a hang of NCCL fails that job.</summary>
/// <remarks>
/// The <see cref="NcclSelfTest"/> runs on a communicator and a thread of its own. The caller's thread never waits inside NCCL or CUDA, so
/// the ranks can still agree on the outcome through their process group.
/// </remarks>
internal sealed class NcclTrial(ProcessGroup group, Device device, TensorCallKind[] kinds)
{
    private static readonly TimeSpan PollInterval = TimeSpan.FromMilliseconds(100);
    private static readonly TimeSpan LongestTrial = TimeSpan.FromSeconds(60), LongestAbort = TimeSpan.FromSeconds(20);

    private volatile bool isConnected;

    private TimeSpan Timeout => group.Timeout < LongestTrial ? group.Timeout : LongestTrial;

    /// <summary>Makes NCCL the backend of the group's job if it passes on all ranks. Collective.</summary>
    /// <returns>The reason why it has not passed, which is the same on all ranks; or null.</returns>
    /// <exception cref="InvalidOperationException">A hung kernel has survived its abort, so the GPU cannot train.</exception>
    public string? EnableIfPassing()
    {
        Nccl.UniqueId id;
        try
        {
            id = NcclBackend.AgreeOnId(group, device);
        }
        catch (InvalidOperationException error)
        {
            return error.Message;
        }

        string? problem = Run(id);
        if (problem is null) group.Communicator.Backend = CollectiveBackend.Nccl;
        return problem;
    }

    private string? Run(Nccl.UniqueId id)
    {
        double[][] expected = Array.ConvertAll(kinds, kind => NcclSelfTest.Compute(new HostBackend(group), CPU, kind, float32));
        var queue = NcclQueue.CreateForTrial(group.Communicator, device.index, Timeout);
        var backend = new NcclBackend(group, queue) { IsTesting = true };
        Task<string?> calls = Task.Factory.StartNew(
            () => Call(backend, id, expected), CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
        string? problem = null;
        try
        {
            problem = AgreeOnProblem(calls);
            if (problem is not null) queue.Fail(new JobAbortedException(problem));
        }
        finally
        {
            // A failed job aborts the calls too.
            if (calls.Wait(LongestAbort)) backend.Close();
        }

        // A call that is stuck while connecting has no kernel, and only keeps its thread.
        if (calls.IsCompleted || !isConnected) return problem;
        throw new InvalidOperationException($"NCCL could not be aborted on {device} after its check had failed: {problem}");
    }

    private string? Call(NcclBackend backend, Nccl.UniqueId id, double[][] expected)
    {
        try
        {
            backend.Connect(id);
            isConnected = true;
            foreach ((TensorCallKind kind, double[] values) in kinds.Zip(expected))
            {
                double[] actual = NcclSelfTest.Compute(backend, device, kind, float32);
                backend.ConfirmLocally();
                if (NcclSelfTest.FindDifference(values, actual, $"{kind}", group.Communicator.Rank) is { } difference) return difference;
            }

            return null;
        }
        catch (Exception error)
        {
            // Also a missing function or a full GPU. If the job itself has failed, the next collective says so.
            return error.Message.Split('\n')[0];
        }
    }

    /// <summary>Waits until the calls have passed on all ranks, or have failed on one, for which the others would wait.</summary>
    private string? AgreeOnProblem(Task<string?> calls)
    {
        long start = Stopwatch.GetTimestamp();
        while (true)
        {
            bool hasEnded = calls.Wait(PollInterval);
            string? local = hasEnded ? calls.Result : DescribeHang(Stopwatch.GetElapsedTime(start));
            bool[] any = ValueCollectives.AnyTrue(group, [local is not null, !hasEnded]);
            if (any[0]) return group.GatherObjects(local).OfType<string>().First();
            if (!any[1]) return null;
        }
    }

    private string? DescribeHang(TimeSpan waited) => waited < Timeout
        ? null
        : $"rank {group.Communicator.Rank} waited {Timeout.TotalSeconds:F0} s for NCCL; "
            + (isConnected ? NcclAdvice.ForHungSelfTest : NcclAdvice.ForHungStart);
}
