using System.Diagnostics;

namespace Skein.Jobs.Status;

/// <summary>Keeps a status at <c>running</c>, with a fresh step and time, until it is disposed or the status has ended.</summary>
internal sealed class StatusHeartbeat : IDisposable
{
    // The pause grows to this fraction of the run's age, so that short runs are followed closely and long ones write little.
    private const double PausePerAge = 0.1;

    private static readonly TimeSpan ShortestPause = TimeSpan.FromSeconds(2);

    private readonly StatusFile file;
    private readonly Func<long> step;
    private readonly Action? prepare;
    private readonly TaskCompletionSource stopped = new();
    private readonly Thread thread;

    /// <param name="file">The status.</param>
    /// <param name="step">Returns the last completed step, on any thread.</param>
    /// <param name="prepare">Called before each heartbeat. It may throw an <see cref="IOException"/>.</param>
    public StatusHeartbeat(StatusFile file, Func<long> step, Action? prepare = null)
    {
        this.file = file;
        this.step = step;
        this.prepare = prepare;
        // Training does not wait for a bucket.
        if (file.Place.Url is null) Beat();
        thread = new Thread(Run) { IsBackground = true, Name = "skein run status" };
        thread.Start();
    }

    /// <summary>Waits for a heartbeat that is under way; its requests have brief time limits.</summary>
    public void Dispose()
    {
        stopped.TrySetResult();
        thread.Join();
    }

    private static void Try(Action? write)
    {
        try
        {
            write?.Invoke();
        }
        catch (Exception error) when (StatusFile.IsStorageError(error))
        {
            // The next heartbeat tries again, and the run's other files report an outage or a full disk.
        }
    }

    private void Run()
    {
        long start = Stopwatch.GetTimestamp();
        if (file.Place.Url is not null) Beat();
        while (!stopped.Task.Wait(PauseAfter(Stopwatch.GetElapsedTime(start)))) Beat();
    }

    private TimeSpan PauseAfter(TimeSpan age) =>
        TimeSpan.FromTicks(Math.Clamp((age * PausePerAge).Ticks, ShortestPause.Ticks, file.LongestPause.Ticks));

    private void Beat()
    {
        Try(prepare);
        Try(() => file.Beat(step()));
    }
}
