using Skein.Training;
using Skein.Workloads.Scheduling;

namespace Skein.Cli.Tests;

/// <summary>The batch of <c>--strategy auto</c>. Fashion-MNIST's CNN has 157 steps of 384 images at a rate of 0.018.</summary>
public sealed class LinkBatchTests
{
    private const int Ranks = 4;
    private const double GradientBytes = 4e6;

    private static readonly JobSpec Job = new() { Workload = "fashion-mnist", Strategy = "auto" };

    // Each rank computes for a second.
    private static readonly FitCost Step = new(Steps: 1, DividedSeconds: Ranks) { Bytes = 2 * GradientBytes };

    [Theory]
    [InlineData(0.1, 1000, 1)]
    [InlineData(1, 1000, 1)]
    [InlineData(15, 1000, 2)]
    [InlineData(60, 1000, 4)]
    [InlineData(60, 40, 1)]
    public void A_long_fit_gets_a_larger_batch_once_compression_cannot_hide_the_link(double exchangeSeconds, long steps, int factor) =>
        Assert.Equal(factor, new BatchCosts(Step, CreateLink(exchangeSeconds), Ranks).ChooseFactor(steps));

    [Fact]
    public void A_slow_optimizer_is_no_reason_for_a_larger_batch() =>
        Assert.Equal(1, new BatchCosts(Step with { RepeatedSeconds = 10 }, CreateLink(0.1), Ranks).ChooseFactor(1000));

    [Fact]
    public void The_batch_grows_only_as_far_as_the_memory_is_known_to_hold_it() =>
        Assert.Equal(2, new BatchCosts(Step with { FewestRanks = 2 }, CreateLink(1000), Ranks).ChooseFactor(1000));

    [Fact]
    public void A_larger_batch_trains_the_same_samples_and_its_plan_says_why()
    {
        TrainingPlan plan = Enlarge(Job).Plan;

        Assert.Equal((1536, 1, 40L), (plan.BatchSize, plan.Epochs, plan.Steps));
        Assert.Equal(0.018 * Math.Sqrt(2), plan.LearningRate, 12);
        Assert.Equal("raised for the slow link", plan.Sources["batch_size"]);
    }

    [Theory]
    [InlineData("fashion-mnist", null)]
    [InlineData("language-model", 300L * 48)]
    public void The_options_of_the_plan_repeat_it_without_the_link(string workload, long? budget)
    {
        JobSpec job = Job with { Workload = workload };
        TrainingPlan plan = Enlarge(job).Plan;

        TrainingPlan byHand = Planned.Resolve((job with { Strategy = "ddp" }).WithOptions(string.Join(' ', plan.Arguments)), Ranks).Plan;

        Assert.All([plan, byHand], one => Assert.Equal(budget, one.SampleBudget));
        Assert.Equal(Describe(plan), Describe(byHand));
    }

    [Fact]
    public void A_resume_and_a_repeated_job_keep_the_batch_on_any_link()
    {
        PreparedJob first = Enlarge(Job);
        string values = first.Resolved.Format();
        var run = new ResumedRun(values, Step: 10, RowChecksum: null);

        PreparedJob resumed = JobResolver.PrepareData(JobResolver.Validate(Job, worldSize: 2) with { Resumed = run });
        PreparedJob repeated = Planned.Resolve(Job with { Resolved = values }, Ranks);

        Assert.All([resumed, repeated], job => Assert.Equal(Describe(first.Plan), Describe(job.Plan)));
        Assert.All([resumed, repeated], static job => Assert.False(LinkBatchChoice.MayChoose(job)));
    }

    [Theory]
    [InlineData("", true)]
    [InlineData("--epochs 2 --max-steps 5", true)]
    [InlineData("--batch-size 384", false)]
    [InlineData("--optimizer muon --learning-rate 0.01", false)]
    [InlineData("--optimizer adamw", false)]
    [InlineData("--resolved defaults=released", false)]
    public void Only_a_default_batch_of_a_new_run_with_Muon_follows_the_link(string options, bool follows) =>
        Assert.Equal(follows, LinkBatchChoice.MayChoose(Planned.Resolve(Job.WithOptions(options), Ranks)));

    [Theory]
    [InlineData("", true)]
    [InlineData("--strategy ddp --compression qsgd:4", true)]
    [InlineData("--strategy local-sgd --compression qsgd:4", false)]
    [InlineData("--optimizer adamw", false)]
    public void New_data_parallel_runs_with_Muon_feed_back_the_errors_of_QSGD(string options, bool corrects)
    {
        PreparedJob job = Planned.Resolve(Job.WithOptions(options), Ranks);
        string earlier = job.Resolved.Format(static name => name != "qsgd-feedback");

        Assert.Equal(corrects, job.CorrectsQsgd);
        Assert.False(Planned.Resolve(job.Spec with { Resolved = earlier }, Ranks).CorrectsQsgd);
    }

    private static PreparedJob Enlarge(JobSpec spec) => LinkBatchChoice.Apply(Planned.Resolve(spec, Ranks), factor: 4);

    private static object Describe(TrainingPlan plan) => (plan.Optimizer, plan.BatchSize, plan.LearningRate, plan.WeightDecay, plan.Steps);

    private static LinkSpeed CreateLink(double exchangeSeconds) => new(Latency: 0, 1.5 * GradientBytes / exchangeSeconds);
}
