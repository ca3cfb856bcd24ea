using System.Text.Json;
using Skein.Cli.Bench;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Jobs.Benchmark;
using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Workloads.Benchmark;

namespace Skein.Cli.Tests;

public sealed class TrainingBenchmarkTests
{
    [Theory]
    [InlineData(5e9, 16e9, 2, "tiny", 24)]
    [InlineData(130e9, 16e9, 5, "small", 25)]
    [InlineData(2e12, 2e9, 64, "small", 64)]
    [InlineData(40e12, 4e9, 1, "medium", 24)]
    [InlineData(40e12, 16e9, 4, "medium", 24)]
    [InlineData(2000e12, 80e9, 8, "large", 128)]
    public void The_size_follows_speed_and_memory(double flops, double bytes, int workers, string name, int llamaBatch)
    {
        var size = BenchmarkSize.Choose(flops, bytes, workers);

        Assert.Equal(name, size.Name);
        Assert.Equal(llamaBatch, size.ListJobs(workers)[0].BatchSize);
        Assert.Equal(name == "tiny" ? "tiny" : "small", size.Checked.Name);
    }

    [Theory]
    [InlineData(6, "fp32")]
    [InlineData(7, "fp16-mixed")]
    [InlineData(9, "bf16-mixed")]
    public void The_precision_follows_the_card(int capability, string precision) =>
        Assert.Equal(precision, PrecisionSettings.ChooseFastest(new("card", new(capability, 0))));

    [Theory]
    [InlineData(2.001f, true)]
    [InlineData(1.997f, false)]
    [InlineData(float.NaN, false)]
    public void One_wrong_loss_fails_the_check(float loss, bool isOk) =>
        Assert.Equal(isOk, new LossCheck([3, loss, 1], [3, 2, 1], 1e-3).Ok);

    [Fact]
    public void Warm_steps_omit_the_start_and_take_the_longest_wait()
    {
        using var run = new TemporaryDirectory("skein-test-");
        WriteSteps(RunFiles.Metrics, (100, 90), (3, 1), (5, 0));
        WriteSteps(RunFiles.RankMetrics(1), (100, 90), (3, 0), (5, 2));

        Assert.Equal(new(SamplesPerSecond: 6, DataWaitShare: 0.25), WarmSteps.Read(run.FullPath, steps: 3));

        void WriteSteps(string file, params (int Seconds, int Wait)[] steps) => File.WriteAllLines(
            run.PathOf(file),
            steps.Select(static (step, index) =>
                $$"""{"step":{{index + 1}},"loss":1,"samples":24,"step_seconds":{{step.Seconds}},"data_seconds":{{step.Wait}}}"""));
    }

    [Theory]
    [InlineData("rank 1 on GPU-7.lab.example (10.1.2.3:29500) left.", "rank 1 on <host> (<address>:29500) left.")]
    [InlineData("cannot open '/home/Ann Lee/a b/c.txt' as Ann Lee", "cannot open '<path>' as <user>")]
    [InlineData(@"C:\Users\Ann Lee\Temp is full; see /tmp/run/log.", "<path> is full; see <path>.")]
    [InlineData("https://feed.example/v3 or https://download.pytorch.org/x", "https:<path> or https://download.pytorch.org/x")]
    [InlineData("3 GB/s with NCCL 2.27.5 on cuda:0", "3 GB/s with NCCL 2.27.5 on cuda:0")]
    public void Messages_lose_their_private_parts(string message, string expected) =>
        Assert.Equal(expected, Redaction.Apply(message, host: "gpu-7", user: "Ann Lee"));

    [Theory]
    [InlineData("", "…needs train, or a collective…")]
    [InlineData("train --workers 0", "--workers is 0…")]
    [InlineData("train --device tpu", "…tpu…cuda…")]
    [InlineData("train --sizes 4KiB", "…'--sizes'…")]
    [InlineData("-n 2 train", "'-n' does not apply…")]
    [InlineData("allreduce train", "'allreduce' does not apply…")]
    public Task Wrong_flags_are_refused(string words, string message) =>
        InProcess.RefusesAsync(message, ["bench", .. words.Split(' ', StringSplitOptions.RemoveEmptyEntries)]);

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public async Task A_fast_machine_checks_a_smaller_size_and_reports_against_its_best_peak()
    {
        CancellationToken token = TestContext.Current.CancellationToken;
        using var folder = new TemporaryDirectory("skein-test-");
        JobResult any = await new JobRunner().RunAsync(new() { Workload = "digits", MaxSteps = 4, RunDirectory = folder.FullPath }, token);
        List<JobSpec> started = [];
        using var runs = new BenchmarkRuns((spec, _, _) => Task.FromResult(Pretend(spec)), seed: 0, token);

        BenchmarkReport report = await new TrainingBenchmark(new(Workers: 2), runs, hostBytes: 16e9).MeasureAsync();

        Assert.Equal(
            ["500K on 2 for 1", "20M on 2 for 12", "5M on 2 for 4", "5M on 1 for 4"],
            started.Take(4).Select(static spec => $"{spec.ModelSize} on {spec.Workers} for {spec.MaxSteps}"));
        Assert.Equal(3, report.Jobs.Count);
        Assert.All(report.Jobs, static job => Assert.Equal(job.SamplesPerSecond * 1e6 / 4e12, job.ModelFlopsUtilization!.Value, 1e-12));

        JobResult Pretend(JobSpec spec)
        {
            started.Add(spec);
            var usage = new DeviceUsage(FlopsPerSample: 1e6, Peak: spec.Task == "segmentation" ? 4e12 : 2e12, Gpu: null);
            return any with { Summary = usage.AddTo(any.Summary!) };
        }
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Tier", "Full")]
    public async Task A_job_that_skips_updates_is_checked_at_a_lower_loss_scale_or_fails(bool alwaysOverflows)
    {
        CancellationToken token = TestContext.Current.CancellationToken;
        using var folder = new TemporaryDirectory("skein-test-");
        var digits = new JobSpec { Workload = "digits", MaxSteps = 4, RunDirectory = folder.FullPath };
        var setup = new BenchmarkSetup(Workers: 1, Precision: "fp16-mixed");
        string? lowScale = (setup with { AvoidsOverflow = true }).Resolved;
        JobResult any = await new JobRunner().RunAsync(digits with { Precision = setup.Precision, Resolved = lowScale }, token);
        using var runs = new BenchmarkRuns((spec, _, _) => Task.FromResult(Pretend(spec)), seed: 0, token);

        BenchmarkReport report = await new TrainingBenchmark(setup, runs, hostBytes: 16e9).MeasureAsync();

        Assert.Contains("\"loss_scale\":1024", File.ReadAllText(folder.PathOf(RunFiles.Metrics)), StringComparison.Ordinal);
        Assert.Equal(!alwaysOverflows, report.Ok);
        Assert.Equal(alwaysOverflows ? [] : [4, 4, 4], report.Jobs.Select(static job => job.LossCheck.Losses.Count));

        JobResult Pretend(JobSpec spec)
        {
            bool overflows = spec.Precision == setup.Precision && (alwaysOverflows || spec.Resolved != lowScale);
            return any with { Summary = any.Summary! with { PeakFlops = 1, SkippedSteps = overflows ? 1 : 0 } };
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public async Task A_failed_job_and_a_device_that_does_not_learn_are_named_and_the_rest_is_measured()
    {
        string folder = "";
        BenchmarkReport report;
        using (var runs = new BenchmarkRuns(RunWithFaultsAsync, seed: 0, TestContext.Current.CancellationToken))
        {
            report = await new TrainingBenchmark(new(Workers: 2), runs, hostBytes: 16e9).MeasureAsync();
        }

        Assert.False(report.Ok);
        Assert.Equal([("llama", true), ("unet", false)], report.Jobs.Select(static job => (job.Name, job.LossCheck.Ok)));
        Assert.Equal(2, report.Errors.Count);
        Assert.Equal("image-classifier failed: cannot write <path>", report.Errors[0]);
        Assert.StartsWith("unet: its first losses", report.Errors[1], StringComparison.Ordinal);
        // The fault would also show in mixed precision.
        Assert.True(report.Jobs[1].LossCheck.Difference > new BenchmarkSetup(1, 1, "bf16-mixed").Tolerance);
        Assert.All(report.Jobs, static job => Assert.Equal("muon", job.Optimizer));
        Assert.InRange(report.Jobs[0].TokensPerSecond!.Value / report.Jobs[0].SamplesPerSecond, 63, 64.001);
        Assert.Matches("^unet .* failed", BenchTrainCommand.Describe(report).Last());
        Assert.DoesNotContain(Path.GetFileName(folder), JsonSerializer.Serialize(report, TrainSummary.Json), StringComparison.Ordinal);
        Assert.False(Directory.Exists(folder));

        async Task<JobResult> RunWithFaultsAsync(JobSpec spec, IReadOnlyDictionary<string, string> environment, CancellationToken token)
        {
            folder = Path.GetDirectoryName(spec.RunDirectory)!;
            if (spec.Task == "classification") return new(ExitCodes.Failed, null) { Failure = $"cannot write {spec.RunDirectory}" };
            if (spec is { Task: "segmentation", Workers: 2 }) spec = spec with { Optimizer = "muon", LearningRate = 1e-12 };
            JobResult result = await new JobRunner().RunAsync(spec with { Workers = 1 }, token);
            return result with { Summary = result.Summary! with { PeakFlops = 1 } };
        }
    }
}
