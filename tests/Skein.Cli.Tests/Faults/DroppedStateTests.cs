using System.Collections.Concurrent;

namespace Skein.Cli.Tests.Faults;

/// <summary>A resume with the same workers ends with the weights of an undisturbed run, or names the state that it lacks.</summary>
[Trait("Tier", "Full")]
public sealed class DroppedStateTests : IDisposable
{
    private const string Servers = "--strategy parameter-server";

    private readonly TableJobs jobs = new();

    public void Dispose() => jobs.Dispose();

    [Theory]
    [InlineData($"{Servers} --compression topk:0.01", "compression residuals")]
    [InlineData("--strategy gossip --quantization-aware true", "quantization ranges")]
    [InlineData("--strategy local-sgd --local-steps 2 --quantization-aware true", "quantization ranges", Traits = ["Duration", "Long"])]
    [InlineData($"{Servers} --quantization-aware true", "quantization ranges", Traits = ["Duration", "Long"])]
    [InlineData($"{Servers} --lora 2 --lora-dropout 0.5", "random numbers for dropout", Traits = ["Duration", "Long"])]
    [InlineData("--strategy gossip --gossip push", "weights (averaged) and optimizer state", Traits = ["Duration", "Long"])]
    public async Task State_that_only_the_first_worker_has_saved_is_named(string options, string state)
    {
        (_, string? line) = await ResumeAsync(options);

        Assert.EndsWith($"dropped: the other workers' {state}", line, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData($"{Servers} --aggregate 2 --compression qsgd:4")]
    [InlineData($"{Servers} --aggregate 2 --compression randomk:0.1", Traits = ["Duration", "Long"])]
    [InlineData(Servers, Traits = ["Duration", "Long"])]
    [InlineData("--strategy ddp --quantization-aware true --compression topk:0.01", Traits = ["Duration", "Long"])]
    public async Task A_resume_that_names_nothing_is_exact(string options)
    {
        TrainSummary undisturbed = await ThreadCluster.TrainAsync(CreateJob(options), workers: 2);

        Assert.Equal((undisturbed.ParameterChecksum, null), await ResumeAsync(options));
    }

    private JobSpec CreateJob(string options) => jobs.CreateSpec($"--model mlp --batch-size 12 --checkpoint-every 4 {options}");

    private async Task<(string Checksum, string? Line)> ResumeAsync(string options)
    {
        JobSpec job = CreateJob(options);
        await ThreadCluster.TrainAsync(job with { MaxSteps = 4 }, workers: 2);
        ConcurrentQueue<string> lines = [];
        await using var cluster = new ThreadCluster(job with { Resume = true }, workers: 2);
        cluster.Logged = (_, line) => lines.Enqueue(line);
        Assert.All(await cluster.RunAsync(), Assert.Null);
        string? dropped = lines.SingleOrDefault(static line => line.Contains("dropped:", StringComparison.Ordinal));
        return (TrainSummary.Read(job.RunDirectory!)!.ParameterChecksum, dropped);
    }
}
