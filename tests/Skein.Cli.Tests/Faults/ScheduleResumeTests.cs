using Skein.Core.Notices;
using Skein.TestKit;

namespace Skein.Cli.Tests.Faults;

/// <summary>A run has one length, so a step limit interrupts every schedule without changing it.</summary>
[Trait("Tier", "Full")]
public sealed class ScheduleResumeTests : IDisposable
{
    private const string TwoWorkers = "--workers 2", LocalSgd = $"{TwoWorkers} --strategy local-sgd --local-steps 2";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-schedules-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--sparsity 0.9")]
    [InlineData("--lr-schedule cosine")]
    [InlineData("", Traits = ["Duration", "Long"])]
    [InlineData("--optimizer muon", Traits = ["Duration", "Long"])]
    [InlineData("--lr-schedule linear", Traits = ["Duration", "Long"])]
    [InlineData("--warmup-steps 7", Traits = ["Duration", "Long"])]
    [InlineData("--lr-schedule linear --decay-steps 9", Traits = ["Duration", "Long"])]
    [InlineData("--quantization-aware true", Traits = ["Duration", "Long"])]
    [InlineData("--skip-steps 3:6", Traits = ["Duration", "Long"])]
    [InlineData("--evaluate-every 3", Traits = ["Duration", "Long"])]
    [InlineData("--precision fp16-mixed", Traits = ["Duration", "Long"])]
    [InlineData($"{TwoWorkers} --strategy sharded --sparsity 0.5", Traits = ["Duration", "Long"])]
    [InlineData($"{TwoWorkers} --compression topk:0.01 --compression-warmup 7", Traits = ["Duration", "Long"])]
    [InlineData($"{LocalSgd} --synchronous-steps 6", Traits = ["Duration", "Long"])]
    [InlineData($"{LocalSgd} --outer diloco", Traits = ["Duration", "Long"])]
    public async Task A_run_that_max_steps_has_interrupted_ends_like_the_undisturbed_one(string options)
    {
        JobSpec job = new JobSpec { Workload = "digits", Epochs = 2, BatchSize = 240, CheckpointEvery = 100 }.WithOptions(options);
        JobSpec cut = job with { RunDirectory = Path.Combine(folder, "cut") };

        TrainSummary whole = await TrainAsync(job with { RunDirectory = Path.Combine(folder, "whole") });
        await TrainAsync(cut with { MaxSteps = 4 });
        TrainSummary resumed = await TrainAsync(cut with { Resume = true });

        Assert.Equal((4, whole.Steps, whole.ParameterChecksum), (resumed.ResumedFromStep, resumed.Steps, resumed.ParameterChecksum));
    }

    [Fact]
    public async Task A_limit_before_the_end_of_the_pruning_is_refused_unless_the_run_can_resume()
    {
        string run = Path.Combine(folder, "run");
        string[] job = ["train", "digits", "--epochs", "10", "--batch-size", "2000", "--sparsity", "0.9", "--run-dir", run];

        await InProcess.RefusesAsync("--max-steps is 6…--sparsity 0.9…step 7 of 10…--epochs", [.. job, "--max-steps", "6"]);
        Assert.False(Directory.Exists(run));
        await InProcess.SucceedsAsync([.. job, "--max-steps", "7"]);
        // A model of two steps could not replace that one.
        Directory.Delete(run, recursive: true);
        await InProcess.SucceedsAsync([.. job, "--max-steps", "2", "--checkpoint-every", "100"]);

        Notice note = Assert.Single(TrainSummary.Read(run)!.Notices, static notice => notice.Kind == NoticeCode.UnsuitableOption);
        MessageAssert.Names("step 7 of 10…--resume", note.Text);
    }

    private static Task<TrainSummary> TrainAsync(JobSpec job) => ThreadCluster.TrainAsync(job, job.Workers ?? 1);
}
