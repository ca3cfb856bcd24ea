using System.Runtime.InteropServices;
using Skein.Training.LibTorch.Platforms;

namespace Skein.Training.LibTorch;

/// <summary>Measures this process's use of memory, in bytes.</summary>
internal abstract class ProcessMemory
{
    /// <exception cref="PlatformNotSupportedException">This system offers no way to measure.</exception>
    public static ProcessMemory Current => NativePlatform.Current.Memory ?? throw new PlatformNotSupportedException(
        $"measuring a model's memory needs Linux, macOS or x64 Windows, but this is {RuntimeInformation.RuntimeIdentifier}");

    /// <summary>The bytes that native code has allocated and not freed.</summary>
    /// <exception cref="PlatformNotSupportedException">The C library does not report them.</exception>
    public abstract long InUse { get; }

    /// <summary>The largest resident size since the process began or <see cref="BeginPeak"/>.</summary>
    public abstract long Peak { get; }

    /// <summary>
    /// Frees the tensors that are unreachable but were never disposed. Otherwise their finalizers may run during a measurement and make it
    /// too low.
    /// </summary>
    public static void CollectGarbage()
    {
        // A finalizer can release the last reference to another object that has one.
        for (int pass = 0; pass < 3; pass++)
        {
            GC.Collect();
            GC.WaitForPendingFinalizers();
        }
    }

    /// <summary>Prepares a series of measurements.</summary>
    /// <exception cref="PlatformNotSupportedException">LibTorch's allocator cannot be counted.</exception>
    public virtual void Start() { }

    /// <summary>Resets <see cref="Peak"/>, and returns the resident size.</summary>
    public abstract long BeginPeak();

    /// <summary>Returns the most memory that <paramref name="work"/> added at any time.</summary>
    public virtual long MeasureRise(Action work)
    {
        long resident = BeginPeak();
        work();
        return Peak - resident;
    }
}
