namespace Skein.Edge;

/// <summary>The settings of a <see cref="VideoSource"/>.</summary>
public sealed record VideoOptions
{
    /// <summary>The most frames to take from each second, above 0. No frame is repeated. Default null: all frames.</summary>
    public double? FramesPerSecond
    {
        get;
        init => field = value is null or (> 0 and < double.PositiveInfinity)
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the frame rate is {value}: use a number above 0");
    }

    /// <summary>The longest wait for a frame, including the first: above 0 and at most a day. Default 30 seconds.</summary>
    public TimeSpan Timeout
    {
        get;
        init => field = value.TotalDays is > 0 and <= 1
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the timeout is {value}: it must be above 0 and at most a day");
    } = TimeSpan.FromSeconds(30);
}
