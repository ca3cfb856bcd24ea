namespace Skein.Data.Images;

/// <summary>Counts the images of a pass, and reports every few seconds if it takes that long. Thread-safe.</summary>
/// <param name="report">Takes the lines, or is null.</param>
/// <param name="describe">Returns the line for a number of finished images.</param>
/// <param name="time">The clock.</param>
internal sealed class ImageProgress(Action<string>? report, Func<int, string> describe, TimeProvider time)
{
    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(5);

    private readonly Lock gate = new();
    private long? reportedAt;
    private int done;

    public ImageProgress(Action<string>? report, Func<int, string> describe) : this(report, describe, TimeProvider.System)
    {
    }

    /// <summary>Does the work on one image.</summary>
    public T Count<T>(Func<T> work)
    {
        long startedAt = time.GetTimestamp();
        T result = work();
        lock (gate)
        {
            done++;
            reportedAt ??= startedAt;
            if (time.GetElapsedTime(reportedAt.Value) < Interval) return result;
            reportedAt = time.GetTimestamp();
            report?.Invoke(describe(done));
        }

        return result;
    }
}
