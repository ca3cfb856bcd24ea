namespace Skein.Jobs.RemoteRuns;

/// <summary>
/// Decides when a running job's files are uploaded. A versioned bucket keeps every copy, so the pauses grow with the run. Not thread-safe.
/// </summary>
/// <remarks>
/// A flight recorder is uploaded each time that the job's running time has doubled, and at the end. If no step finishes between two uploads
/// of the logs, it is uploaded with them.
/// </remarks>
/// <param name="uploader">The job's uploader.</param>
/// <param name="readAge">Returns the time since the job started.</param>
internal sealed class UploadPace(RunUploader uploader, Func<TimeSpan> readAge)
{
    private const double PausePerAge = 0.1, PausePerUpload = 4;
    private const double BytesPerSecond = 32 << 10;

    private static readonly TimeSpan LongestForAge = TimeSpan.FromMinutes(1), LongestForSize = TimeSpan.FromMinutes(10);

    private TimeSpan due;
    private TimeSpan recordersDue;

    /// <summary>The shortest pause.</summary>
    public static TimeSpan Tick { get; } = TimeSpan.FromSeconds(3);

    /// <summary>Returns the pause after an upload.</summary>
    /// <param name="age">The time since the job started.</param>
    /// <param name="bytes">The size of the upload.</param>
    /// <param name="duration">The time that it took.</param>
    public static TimeSpan PauseAfter(TimeSpan age, long bytes, TimeSpan duration)
    {
        TimeSpan forAge = Shorter(age * PausePerAge, LongestForAge);
        TimeSpan forSize = Shorter(TimeSpan.FromSeconds(bytes / BytesPerSecond), LongestForSize);
        TimeSpan[] pauses = [Tick, forAge, forSize, duration * PausePerUpload];
        return pauses.Max();
    }

    /// <summary>Uploads what is due. Call it after every <see cref="Tick"/>.</summary>
    /// <exception cref="IOException">A request failed; it is repeated after the usual pause.</exception>
    public void UploadDue()
    {
        TimeSpan start = readAge();
        if (start < due)
        {
            uploader.UploadEventLogs();
            return;
        }

        long bytes = 0;
        try
        {
            // A flight recorder is rewritten whole, and matters only when the job hangs or ends.
            bytes = uploader.Upload(isFinal: false, skipsRecorders: start < recordersDue);
            if (start >= recordersDue) recordersDue = 2 * start;
        }
        finally
        {
            TimeSpan end = readAge();
            // The retries of an outage say nothing about the link's speed.
            due = end + PauseAfter(end, bytes, bytes > 0 ? end - start : TimeSpan.Zero);
        }
    }

    private static TimeSpan Shorter(TimeSpan one, TimeSpan other) => one < other ? one : other;
}
