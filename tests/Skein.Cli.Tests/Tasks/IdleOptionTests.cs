using System.Text.Json;
using Skein.Cli.Tests.Faults;
using Skein.Core.Notices;
using Skein.TestKit;

namespace Skein.Cli.Tests;

[Trait("Tier", "Full")]
public sealed class IdleOptionTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-idle-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--model trees --tree-option early_stopping_round=0")]
    [InlineData("--model mlp --epochs 2 --sparsity 0.5")]
    public async Task A_metric_that_another_option_leaves_nothing_to_choose_is_refused(string options)
    {
        string[] job = ["train", TaskSamples.Table(folder), "--target", "label", .. options.Split(' '), "--run-dir", $"{folder}/run"];

        (int code, _, string[] errors) = await InProcess.RunAsync([.. job, "--metric", "auc"]);

        Assert.Equal(2, code);
        MessageAssert.Names("--metric auc…remove --metric", errors[^1]);
        Assert.False(File.Exists($"{folder}/run/job.json"));
        await InProcess.SucceedsAsync(job);
    }

    [Theory]
    [InlineData("--target label --model linear", "--activation-checkpointing")]
    [InlineData("--task anomaly", "--activation-checkpointing")]
    [InlineData("--target label --model trees", "--activation-checkpointing --detect-anomaly")]
    public async Task An_option_that_cannot_change_the_model_gets_a_note(string job, string options)
    {
        string[] train = ["train", TaskSamples.Table(folder), .. job.Split(' '), "--max-steps", "2", "--run-dir", $"{folder}/run"];
        string[] idle = options.Split(' ');

        JsonElement plain = await NewTaskTests.JsonAsync(train);
        JsonElement noted = await NewTaskTests.JsonAsync([.. train, .. idle]);

        Assert.Equal(plain.GetProperty("parameter_checksum").GetString(), noted.GetProperty("parameter_checksum").GetString());
        string notices = noted.GetProperty("notices").GetRawText();
        Assert.All(idle, option => MessageAssert.Names($"{option} has no effect", notices));
        Assert.DoesNotContain("forward()", notices, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("--model linear --strategy sharded --activation-checkpointing true", "--activation-checkpointing")]
    [InlineData("--strategy sharded --verify-replicas 1", "--verify-replicas")]
    [InlineData("--strategy gossip --verify-replicas 1", "--verify-replicas")]
    [InlineData("--strategy local-sgd --verify-replicas 1", "--verify-replicas")]
    [InlineData("--strategy pipeline --verify-replicas 1", "--verify-replicas")]
    [InlineData("--strategy parameter-server --verify-replicas 1", "--verify-replicas")]
    public async Task So_does_one_that_a_strategy_has_no_use_for(string options, string idle)
    {
        LibraryBoundary.EnterCommand();
        var job = new JobSpec { Workload = TaskSamples.Table(folder), Target = "label", MaxSteps = 2, RunDirectory = $"{folder}/run" };

        TrainSummary run = await ThreadCluster.TrainAsync(job.WithOptions(options), workers: 2);

        Assert.Single(run.Notices, notice => notice.Text.StartsWith($"{idle} has no effect", StringComparison.Ordinal));
    }
}
