using System.Diagnostics;

namespace Skein.Training.LibTorch;

/// <summary>Frees the native scalars that TorchSharp leaves to the finalizer, such as the hidden <c>alpha</c> of <c>a + b</c>.</summary>
/// <remarks>
/// glibc puts such a tiny block into the alignment gap beside a tensor, where it keeps the freed tensors from merging. A large model
/// allocates too little managed memory to cause collections, so its heap would grow with every pass, to three times what it needs.
/// </remarks>
internal static class ScalarSweep
{
    // A collection takes about a millisecond.
    private static readonly TimeSpan LongPass = TimeSpan.FromMilliseconds(100);

    [ThreadStatic]
    private static long previousPass;

    /// <summary>Collects the scalars of this thread's previous pass, if that was a long one in a process that Skein tunes.</summary>
    public static void BeginPass()
    {
        if (!ProcessTuning.IsOn) return;
        if (previousPass != 0 && Stopwatch.GetElapsedTime(previousPass) > LongPass) GC.Collect(0);
        previousPass = Stopwatch.GetTimestamp();
    }
}
