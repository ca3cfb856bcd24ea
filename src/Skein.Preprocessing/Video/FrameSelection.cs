namespace Skein.Preprocessing.Video;

/// <summary>Keeps the first frame of each equal part of a second. Not thread-safe.</summary>
/// <remarks>
/// ffmpeg selects the frames of a file, so that it neither converts nor pipes the others. A second stream has a tick of one pixel for every
/// frame, which gives the kept frames their numbers. A live source is selected here, by arrival, because its timestamps may jump.
/// </remarks>
internal sealed class FrameSelection(double framesPerSecond)
{
    // Matroska rounds timestamps to milliseconds, which must not move a frame into the previous interval.
    private const double RoundingSeconds = 0.001;

    private readonly Queue<TimeSpan> ticks = [];
    private long earlierTicks;
    private double lastInterval = -1;

    /// <summary>Returns the arguments with which ffmpeg writes the kept frames of a stream, and then the ticks.</summary>
    public string[] ListArguments(string stream)
    {
        // Without an explicit conversion on each branch, ffmpeg would convert all frames before the split.
        const string Convert = "scale=flags=bicubic";
        string select = $"select='isnan(prev_selected_t)+gt({IntervalOf("t")},{IntervalOf("prev_selected_t")})'";
        string graph = $"[{stream}]split[a][b];[a]{select},{Convert}[kept];[b]crop=1:1:0:0:exact=1,{Convert}[ticks]";
        return ["-filter_complex", graph, "-map", "[kept]", "-map", "[ticks]"];

        string IntervalOf(string time) => FormattableString.Invariant($"floor(({time}-start_t+{RoundingSeconds})*{framesPerSecond:e16})");
    }

    public void AddTick(TimeSpan time) => ticks.Enqueue(time);

    /// <summary>Returns the position of a file's kept frame among all frames.</summary>
    public long CountBefore(TimeSpan time)
    {
        while (ticks.TryPeek(out TimeSpan tick) && tick < time)
        {
            ticks.Dequeue();
            earlierTicks++;
        }

        return earlierTicks;
    }

    /// <summary>Returns whether to keep a live frame, given the time since the first.</summary>
    public bool Admit(TimeSpan time)
    {
        double interval = Math.Floor((time.TotalSeconds + RoundingSeconds) * framesPerSecond);
        if (interval <= lastInterval) return false;
        lastInterval = interval;
        return true;
    }
}
