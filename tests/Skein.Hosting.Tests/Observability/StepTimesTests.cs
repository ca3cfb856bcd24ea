using Skein.Collectives.Recording;
using Skein.Hosting.Observability.Traces;

namespace Skein.Hosting.Tests.Observability;

/// <summary>Each moment of a step counts once, for the innermost of what was under way.</summary>
public sealed class StepTimesTests
{
    [Fact]
    public void A_step_is_divided_among_what_was_in_it()
    {
        // Before the first step; then data, a forward pass with a module in a module, a backward pass that waits, and the rest.
        TraceEvent[] events =
        [
            Part(TraceKind.Communication, "Barrier", 0, 10),
            Part(TraceKind.Data, "data", 10, 14),
            Part(TraceKind.Forward, "attention", 16, 20), Part(TraceKind.Forward, "model", 15, 24),
            Part(TraceKind.Forward, "forward", 14, 25),
            Part(TraceKind.Wait, "wait for rank 1", 31, 34), Part(TraceKind.Communication, "AllReduce", 30, 35),
            Part(TraceKind.Backward, "attention", 25, 29), Part(TraceKind.Backward, "backward", 25, 37),
            Part(TraceKind.Optimizer, "optimizer", 37, 39),
            Part(TraceKind.Step, "step", 10, 40) with { Number = 5 },
            Part(TraceKind.Communication, "AllGather", 40, 50),
            Part(TraceKind.Communication, "AllReduce", 20, 30) with { Thread = "other" },
        ];
        StepTimes step = Assert.Single(StepTimes.Of(new RankTrace(0, "host", 1, events)));
        Assert.Equal(5, step.Step);
        Assert.Equal(
            [4, 11, 7, 2, 5, 1],
            new[] { TraceKind.Data, TraceKind.Forward, TraceKind.Backward, TraceKind.Optimizer, TraceKind.Communication, TraceKind.Other }
                .Select(kind => Math.Round(step[kind], 6)));
        Assert.Equal(30, step.Total, 1e-6);
        Assert.Equal(4, step.Modules[("attention", TraceKind.Forward)], 1e-6);
        Assert.Equal(5, step.Modules[("model", TraceKind.Forward)], 1e-6);
        Assert.Equal(4, step.Modules[("attention", TraceKind.Backward)], 1e-6);
    }

    private static TraceEvent Part(TraceKind kind, string name, int began, int ended) =>
        new(kind, name, "training", began * 1_000_000_000L, ended * 1_000_000_000L, 0, 0, null);
}
