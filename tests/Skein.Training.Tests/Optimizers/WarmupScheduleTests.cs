namespace Skein.Training.Tests;

/// <summary>The expected rates are those of transformers 5.17, with a peak of 0.5, 2 warm-up steps and 7 training steps.</summary>
public sealed class WarmupScheduleTests
{
    [Fact]
    public void Schedules_equal_those_of_transformers()
    {
        Assert.Equal([0, 0.25, 0.5, 0.5, 0.5, 0.5, 0.5, 0.5], Rates(WarmupSchedule.Constant(0.5, 2)));
        Assert.Equal([0, 0.25, 0.5, 0.4, 0.3, 0.2, 0.1, 0], Rates(WarmupSchedule.Linear(0.5, 2, 7)));
        Assert.Equal([0, 0.25, 0.5, 0.452254249, 0.327254249, 0.172745751, 0.047745751, 0], Rates(WarmupSchedule.Cosine(0.5, 2, 7)));
    }

    [Fact]
    public void A_schedule_without_warm_up_starts_at_its_peak_and_stays_at_zero() =>
        Assert.Equal([1, 0.5, 0, 0, 0, 0, 0, 0], Rates(WarmupSchedule.Cosine(1, 0, 2)));

    private static double[] Rates(Func<long, double> schedule) => [.. Enumerable.Range(0, 8).Select(step => Math.Round(schedule(step), 9))];
}
