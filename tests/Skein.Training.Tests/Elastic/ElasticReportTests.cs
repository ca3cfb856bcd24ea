using Skein.Training.Elastic;
using Skein.Training.Reports;

namespace Skein.Training.Tests.Elastic;

public sealed class ElasticReportTests
{
    private static readonly DateTime Begin = new(2026, 1, 1, 0, 0, 0, DateTimeKind.Utc);

    [Fact]
    public void It_counts_what_was_lost_and_the_time_from_step_to_step()
    {
        // 100 samples a second, but for two pauses: 10 + 10 + 10 seconds of training in 35.
        var report = new ElasticReport(
        [
            Of(0, lost: 0, joined: 0, from: (0, 0), to: (10, 1000)),
            // Lost again before its first step.
            Of(1, lost: 1, joined: 0, from: null, to: null),
            Of(2, lost: 1, joined: 0, from: (13, 1000), to: (23, 2000)) with { StepsLost = 4 },
            Of(3, lost: 0, joined: 2, from: (25, 2000), to: (35, 3000)),
        ]);
        Assert.Equal((2, 2, 4), (report.MembersLost, report.MembersJoined, report.StepsLost));
        Assert.Equal([TimeSpan.FromSeconds(3)], report.Recoveries);
        Assert.Equal(30.0 / 35, report.Goodput, 1e-12);
    }

    [Fact]
    public void A_training_whose_ranks_stay_has_lost_nothing()
    {
        var report = new ElasticReport([Of(0, lost: 0, joined: 0, from: (1, 48), to: (7, 900))]);
        Assert.Equal(1, report.Goodput, 1e-12);
        Assert.Empty(report.Recoveries);
    }

    private static TrainingGeneration Of(
        int number, int lost, int joined, (int Second, long Samples)? from, (int Second, long Samples)? to) =>
        new()
        {
            Generation = number,
            Step = 0,
            Samples = 0,
            WorldSize = 2,
            Members = [0, 1],
            Lost = lost,
            Joined = joined,
            StepsLost = 0,
            Reason = "",
            Time = Begin,
            First = Mark(from),
            Last = Mark(to),
        };

    private static StepMark? Mark((int Second, long Samples)? mark) =>
        mark is { } at ? new StepMark(Begin + TimeSpan.FromSeconds(at.Second), at.Samples) : null;
}
