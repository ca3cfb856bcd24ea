using Skein.Core;
using Skein.Training.Models;

namespace Skein.Jobs.Commands;

/// <summary>Gives the host its random numbers back. Jobs seed LibTorch's generator, which the whole process shares.</summary>
internal static class HostGenerator
{
    private static int jobs;
    private static IDisposable? restore;

    /// <summary>Saves the generator for a job, which needs LibTorch. The last of several concurrent jobs to end restores it.</summary>
    public static IDisposable Preserve()
    {
        using Lock.Scope locked = HostProcess.GeneratorLock.EnterScope();
        restore ??= DeviceGenerator.Preserve();
        jobs++;
        return new OnDispose(Release);
    }

    private static void Release()
    {
        using Lock.Scope locked = HostProcess.GeneratorLock.EnterScope();
        if (--jobs > 0) return;
        restore!.Dispose();
        restore = null;
    }
}
