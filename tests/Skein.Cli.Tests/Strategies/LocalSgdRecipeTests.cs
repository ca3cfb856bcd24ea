using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Jobs.Strategies;

namespace Skein.Cli.Tests;

/// <summary>The defaults of local SGD. The workload's own rates are 0.05 with momentum, and 0.001 with Adam.</summary>
public sealed class LocalSgdRecipeTests
{
    private static readonly JobSpec Job = new() { Workload = "digits", Strategy = "local-sgd", Outer = "diloco", Optimizer = "adamw" };

    [Theory]
    [InlineData(1, 16, 0.001)]
    [InlineData(2, 16, 0.00126)]
    [InlineData(4, 8, 0.00159)]
    [InlineData(8, 4, 0.002)]
    [InlineData(16, 4, 0.002)]
    public void Adam_gets_shorter_rounds_and_a_higher_rate_on_more_workers(int workers, int steps, double rate)
    {
        Assert.Equal((steps, rate, 0.3), Resolve(Job, workers));
        Assert.Equal(rate, JobResolver.Resize(Planned.Resolve(Job, 3), workers).Plan.LearningRate, 5);
    }

    [Fact]
    public void Given_options_keep_their_meaning()
    {
        Assert.Equal((16, 0.05, 0.3), Resolve(Job with { Optimizer = null }));
        Assert.Equal((4, 0.003, 0.3), Resolve(Job with { LearningRate = 0.003 }));
        Assert.Equal((50, 0.001, 0.9), Resolve(Job with { LocalSteps = 50 }));
        Assert.Equal((4, 0.001, 0.9), Resolve(Job with { OuterLearningRate = 0.2 }));
        Assert.Equal((12, 0.002, 0.3), Resolve(Job with { Fragments = 12 }));
    }

    [Theory]
    [InlineData(null, true)]
    [InlineData(0.001, false)]
    public void Auto_raises_only_the_default_rate(double? rate, bool raises)
    {
        JobSpec spec = Job with { Strategy = "auto", Outer = null, LearningRate = rate };
        Assert.Equal(raises, Assert.IsType<AutoTraining>(JobResolver.Validate(spec, 4).Strategy).RaisesAdamRate);
    }

    private static (int Steps, double Rate, double Momentum) Resolve(JobSpec spec, int workers = 8)
    {
        PreparedJob job = Planned.Resolve(spec, workers);
        Training.LocalSgdOptions rounds = TrainConfiguration.Of(job).LocalSgd!;
        return (rounds.LocalSteps, Math.Round(job.Plan.LearningRate, 5), rounds.OuterMomentum);
    }
}
