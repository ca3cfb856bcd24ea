using System.Diagnostics;

namespace Skein.Training.Strategies;

/// <summary>Measures a <c>using</c> block in which this rank waits for other ranks. It allocates nothing.</summary>
/// <param name="addWait">Receives the block's duration when the block ends.</param>
internal readonly struct CommunicationTimer(Action<TimeSpan> addWait) : IDisposable
{
    private readonly long start = Stopwatch.GetTimestamp();

    public void Dispose() => addWait(Stopwatch.GetElapsedTime(start));
}
