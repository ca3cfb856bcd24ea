namespace Skein.Cli.Tests;

/// <summary>A default warm-up ends within its run.</summary>
public sealed class ShortRunTests
{
    // The classic recipe warms up for 400 steps, and this run has 100.
    private static readonly JobSpec Job = new() { Workload = "fashion-mnist", Optimizer = "momentum", Epochs = 1, BatchSize = 600 };

    [Theory]
    [InlineData("", 10)]
    [InlineData("--max-steps 3", 10)]
    [InlineData("--epochs 5", 400)]
    [InlineData("--warmup-steps 400", 400)]
    [InlineData("--lr-schedule cosine --decay-steps 50", 5)]
    public void A_default_that_would_outlast_the_run_takes_a_tenth_of_it(string options, int expected) =>
        Assert.Equal(expected, Planned.Resolve(Job.WithOptions(options)).Plan.WarmupSteps);
}
