using System.Text.RegularExpressions;
using Skein.Jobs.Resolving;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Strategies;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Training.Strategies.Auto;
using Skein.Workloads.Scheduling;

namespace Skein.Cli.Tests;

/// <summary>The batch of <c>--strategy auto</c>. Fashion-MNIST's CNN has 157 steps of 384 images at a rate of 0.018.</summary>
public sealed class LinkBatchTests : IDisposable
{
    private const int Ranks = 4;
    private const double GradientBytes = 4e6;

    private static readonly JobSpec Job = new() { Workload = "fashion-mnist", Strategy = "auto" };

    // Each rank computes for a second.
    private static readonly FitCost Step = new(Steps: 1, DividedSeconds: Ranks) { Bytes = 2 * GradientBytes };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-link-batch-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(0.1, 1000, 1)]
    [InlineData(1, 1000, 1)]
    [InlineData(15, 1000, 2)]
    [InlineData(60, 1000, 4)]
    [InlineData(60, 40, 1)]
    public void A_long_fit_gets_a_larger_batch_once_compression_cannot_hide_the_link(double exchangeSeconds, long steps, int factor) =>
        Assert.Equal(factor, new BatchCosts(Step, CreateLink(exchangeSeconds), Ranks).ChooseFactor(steps));

    [Theory]
    // Each rank computes its share for a second. With 2 s more for each step, 0.36 × 6 s replace 3 s; with 1 s, 0.57 × 3 s replace 2 s.
    [InlineData(16, 2, 0, 4)]
    [InlineData(16, 1, 0, 1)]
    [InlineData(16, 50, 0, 4)]
    [InlineData(16, 2, 2, 1)]
    [InlineData(8, 2, 0, 1)]
    public void Many_small_shares_get_a_larger_batch_on_a_fast_link_for_a_clear_gain(int ranks, double repeated, double muon, int factor)
    {
        FitCost step = Step with { DividedSeconds = ranks, RepeatedSeconds = repeated, MuonSeconds = muon };

        Assert.Equal(factor, new BatchCosts(step, CreateLink(0.01), ranks).ChooseFactor(1000));
    }

    [Fact]
    public void A_slow_optimizer_is_no_reason_for_a_larger_batch() =>
        Assert.Equal(1, new BatchCosts(Step with { RepeatedSeconds = 10 }, CreateLink(0.1), Ranks).ChooseFactor(1000));

    [Fact]
    public void The_batch_grows_only_as_far_as_the_memory_is_known_to_hold_it() =>
        Assert.Equal(2, new BatchCosts(Step with { FewestRanks = 2 }, CreateLink(1000), Ranks).ChooseFactor(1000));

    [Fact]
    public void A_larger_batch_gets_the_steps_that_its_loss_needs_and_its_plan_says_why()
    {
        PreparedJob job = Enlarge(Job);
        TrainingPlan plan = job.Plan;

        // 60 steps are needed in any case, and a quarter of the other 97. The budget is rounded to whole steps.
        Assert.Equal(1536, plan.BatchSize);
        Assert.InRange(plan.Steps!.Value, 83, 85);
        Assert.Empty(PlanNotices.List(job));
        Assert.Equal(0.018 * Math.Sqrt(2), plan.LearningRate, 12);
        Assert.Equal("raised by --strategy auto", plan.Sources["batch_size"]);
    }

    [Fact]
    public void A_larger_batch_in_a_given_length_says_that_it_costs_loss_and_names_a_longer_run_with_that_batch()
    {
        PreparedJob job = Enlarge(Job with { Epochs = 1 });

        // 60 steps are needed in any case, and a quarter of the other 97.
        string note = Assert.Single(PlanNotices.List(job)).Text;
        PreparedJob followed = Follow(job);

        MessageAssert.Names("384 to 1,536…40 steps instead of 157…higher loss…2.15 times…--epochs 3…--batch-size 384", note);
        Assert.Equal(("muon", 1536, 0.0255, 120L), (followed.Plan.Optimizer, followed.Plan.BatchSize, followed.Plan.LearningRate,
            followed.Plan.Steps));
        Assert.False(LinkBatchChoice.MayChoose(followed));
        Assert.Empty(PlanNotices.List(followed));
        Assert.Empty(PlanNotices.List(Planned.Resolve(Job, Ranks)));
    }

    [Theory]
    [InlineData("--tokens 60K")]
    [InlineData("--epochs 4")]
    public void The_longer_run_of_a_language_model_has_the_steps_that_its_loss_needs(string length)
    {
        JobSpec spec = CreateLanguageJob(length);
        long usualSteps = Planned.Resolve(spec, Ranks).Plan.Steps!.Value;
        double needed = Math.Max(60, usualSteps / 7.0);
        double expected = needed + ((usualSteps - needed) / 4);

        TrainingPlan plan = Follow(Enlarge(spec)).Plan;

        Assert.Equal(("muon", 96), (plan.Optimizer, plan.BatchSize));
        Assert.InRange(plan.Steps!.Value, expected - 1, 1.1 * expected);
    }

    [Fact]
    public void A_budget_that_no_option_can_repeat_prints_no_options()
    {
        TrainingPlan plan = Enlarge(Job with { Workload = "language-model" }).Plan;

        Assert.Equal(300L * 48, plan.SampleBudget);
        Assert.Empty(plan.Arguments);
    }

    [Fact]
    public void The_options_of_the_plan_repeat_it_without_the_link()
    {
        JobSpec job = Job with { Epochs = 1 };
        TrainingPlan plan = Enlarge(job).Plan;

        TrainingPlan byHand = Planned.Resolve((job with { Strategy = "ddp" }).WithOptions(string.Join(' ', plan.Arguments)), Ranks).Plan;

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
    [InlineData("resolved defaults=released", false)]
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

    [Fact]
    public void A_text_that_cannot_take_more_epochs_keeps_its_batch_unless_a_length_is_given()
    {
        Assert.False(LinkBatchChoice.MayChoose(Planned.Resolve(CreateLanguageJob(""), Ranks)));
        Assert.True(LinkBatchChoice.MayChoose(Planned.Resolve(CreateLanguageJob("--tokens 60K"), Ranks)));
    }

    private JobSpec CreateLanguageJob(string length)
    {
        string text = Path.Combine(folder, "text.txt");
        File.WriteAllLines(text, Enumerable.Range(0, 3000).Select(static line => $"line {line} of {line * line}"));
        return (Job with { Workload = text }).WithOptions($"--task language-model --model-size 100K --context 8 {length}");
    }

    private static PreparedJob Follow(PreparedJob job)
    {
        string options = Regex.Match(PlanNotices.List(job).First().Text, "a new run with (.*), or").Groups[1].Value;
        return Planned.Resolve(job.Spec.WithOptions(options), Ranks);
    }

    private static object Describe(TrainingPlan plan) => (plan.Optimizer, plan.BatchSize, plan.LearningRate, plan.WeightDecay, plan.Steps);

    private static LinkSpeed CreateLink(double exchangeSeconds) => new(Latency: 0, 1.5 * GradientBytes / exchangeSeconds);
}
