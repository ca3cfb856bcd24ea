namespace Skein.Training.Tests;

/// <summary>One rank's clock, which only a test advances.</summary>
internal sealed class StepTime : TimeProvider
{
    public TimeSpan Now { get; set; }

    public override long TimestampFrequency => TimeSpan.TicksPerSecond;

    public override long GetTimestamp() => Now.Ticks;
}
