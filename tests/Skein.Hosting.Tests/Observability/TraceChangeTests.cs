using Skein.Hosting.Observability.Traces;

namespace Skein.Hosting.Tests.Observability;

public sealed class TraceChangeTests
{
    [Fact]
    public void The_step_comes_first_then_what_has_changed_most_and_no_noise()
    {
        var rank = new RankSummary(1, 10, 1, 3, 4, 1, 1, 0, 0, 1, 0, null, null);
        var before = new TraceSummary(40, 10, [rank], [], [new ModuleTime("head", 1, 2)]);
        var after = new TraceSummary(
            40, 15, [rank with { Step = 15, Data = 4, Forward = 3.1, Backward = 5.9 }], [], [new ModuleTime("head", 1, 3)]);
        Assert.Equal(
            [new("step", null, 10, 15), new("data", 1, 1, 4), new("backward", 1, 4, 5.9), new TraceChange("head backward", null, 2, 3)],
            TraceChange.Between(before, after));
    }
}
