using System.Diagnostics.CodeAnalysis;
using Skein.Core;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Ends a rank of an elastic job whose program cannot return to the code that a lost rank has spoiled. The rank saves the last sound state,
/// the launcher starts it again, and the program repeats that code.
/// </summary>
internal static class LoopRestart
{
    // The code of SIGTERM. All survivors may end at once, and the launcher would count any other code against its limit of crashes.
    private const int ExitCode = 143;

    /// <summary>
    /// Called before <see cref="Fail"/> by a rank that has left its outermost loop. Without checkpoints, the state would be lost if all
    /// survivors ended. So the first one stays until a rank that continues, or one that has started again, has the state too. Collective.
    /// </summary>
    public static void HandOverState(LoopJob job, LoopRecovery recovery, LoopLevel level)
    {
        if (job.Checkpoints is not null) return;
        if (job.MustRegroup) job.Regroup();
        if (job.Group.Rank > 0) return;
        while (true)
        {
            try
            {
                // This fails as long as the group has ranks that are ending.
                recovery.TryRewind(level);
                if (job.Group.WorldSize > 1 || !SpinWait.SpinUntil(() => job.Group.HasNewcomers, job.Group.Timeout)) return;
                job.Pause();
            }
            catch (SkeinException error)
            {
                job.HandleFailure(error);
            }
        }
    }

    /// <summary>Ends the job on this rank. If the program does not catch the error, the process prints only the message.</summary>
    /// <param name="job">The job.</param>
    /// <param name="cause">What has happened since the rank was lost.</param>
    [DoesNotReturn]
    public static void Fail(LoopJob job, string cause)
    {
        string source = job.Checkpoints is null
            ? "Unless another rank still holds the state, training starts over: pass --run-dir and --checkpoint-every to prevent that"
            : "It resumes from the other ranks' state, or else from the latest checkpoint";
        string message = $"a rank was lost, and {cause}, so this process must start again. {source}";
        // The inner exception says that the state is still worth saving.
        var error = new InvalidOperationException(message, new CollectiveMismatchException("the set of ranks has changed"));
        AppDomain.CurrentDomain.UnhandledException += (_, unhandled) =>
        {
            if (unhandled.ExceptionObject != error) return;
            HostProcess.WriteLine($"skein: {message}");
            Environment.Exit(ExitCode);
        };
        job.Fail(error);
    }
}
