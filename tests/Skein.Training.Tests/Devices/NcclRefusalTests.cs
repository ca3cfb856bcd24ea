using Skein.Collectives;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>A job that asks for NCCL never falls back to host memory silently.</summary>
public sealed class NcclRefusalTests
{
    [Theory]
    [InlineData("ddp", "rank 0 cannot use NCCL.*cpu")]
    [InlineData("ddp, compressed", "compression cannot use NCCL")]
    [InlineData("local sgd", "LocalSgd cannot use NCCL")]
    [InlineData("gossip", "Gossip cannot use NCCL")]
    public async Task Training_that_cannot_use_nccl_fails_on_every_rank(string name, string pattern)
    {
        StrategyCase strategy = StrategyCases.All[name];
        using InMemoryDataset data = strategy.Data();
        var all = await Assert.ThrowsAsync<AggregateException>(
            () => strategy.RunAsync(new(strategy.Model, data, static _ => CPU) { Group = StandInNccl.Options }));
        Assert.Equal(2, all.InnerExceptions.Count);
        Assert.All(all.InnerExceptions, error => Assert.Matches(pattern, error.Message));
    }

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    public async Task Ranks_with_different_backends_are_named_on_every_rank(int ncclRank)
    {
        await using var job = new ThreadJob(2, null);
        var errors = await job.RunAsync(options => Assert.ThrowsAsync<CollectiveMismatchException>(
            () => ProcessGroup.InitializeAsync(options.Rank == ncclRank ? options with { Backend = CollectiveBackend.Nccl } : options)));
        Assert.Equal(2, errors.Count(error => error.Message.Contains($"rank {ncclRank} uses the nccl backend")));
    }

    [Fact]
    public async Task Encrypted_job_is_refused()
    {
        ProcessGroupOptions options = StandInNccl.Options with { Encryption = true };
        var error = await Assert.ThrowsAsync<RendezvousException>(() => ProcessGroup.CreateInProcessAsync(2, options));
        Assert.Contains("NCCL", error.Message);
    }
}
