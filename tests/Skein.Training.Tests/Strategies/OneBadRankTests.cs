using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Training.Loop.BuiltIn;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>When the last rank fails in its third step, every rank ends with an error that names it and the cause.</summary>
[Trait("Tier", "Full")]
public sealed class OneBadRankTests
{
    private const int BatchSize = 12, Steps = 6;

    [Theory]
    [InlineData("ddp", 2)]
    [InlineData("sharded", 2)]
    [InlineData("local", 2)]
    [InlineData("gossip", 3)]
    public void A_loss_that_becomes_NaN_on_one_rank_ends_all_with_the_step_and_the_rank(string strategy, int worldSize) => Assert.All(
        Fit(strategy, worldSize, static loss => loss * float.NaN),
        error => Assert.Contains($"training diverged: the loss is NaN in step 3 on rank {worldSize - 1};", error?.Message));

    [Theory]
    [InlineData("ddp", 2)]
    [InlineData("sharded", 2)]
    [InlineData("local", 2)]
    [InlineData("gossip", 3)]
    [InlineData("pipeline", 3)]
    public void What_one_rank_throws_in_a_fit_reaches_the_others(string strategy, int worldSize)
    {
        var thrown = new InvalidOperationException("no room for\ta batch of this size\nand a second line");
        Exception?[] errors = Fit(strategy, worldSize, _ => throw thrown);
        Assert.Same(thrown, errors[^1]);
        foreach (string message in errors[..^1].Select(static error => Assert.IsType<PeerLostException>(error).Message))
        {
            Assert.StartsWith($"rank {worldSize - 1} left the job while rank ", message);
            Assert.Contains(", after an error: InvalidOperationException: no room for a batch of this size", message);
            Assert.DoesNotContain("second line", message);
        }
    }

    private static Exception?[] Fit(string kind, int worldSize, Func<Tensor, Tensor> fault)
    {
        random.manual_seed(1);
        using var data = new InMemoryDataset(randn(BatchSize * Steps, 4), randint(0, 3, [BatchSize * Steps]));
        return Ranks.Outcomes(worldSize, TransportKind.Tcp, group =>
        {
            using var model = nn.Sequential(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 8), nn.Linear(8, 3));
            using Strategy strategy = kind switch
            {
                "ddp" => new DataParallel(group),
                "sharded" => new ShardedDataParallel(group),
                "local" => new LocalSgd(group, new LocalSgdOptions { LocalSteps = 3 }),
                "gossip" => new Gossip(group),
                _ => new PipelineParallel(group),
            };
            int calls = 0;
            var guard = new DivergenceGuard(kind is "local" or "gossip" ? null : group, group.Rank, "lower the rate");
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), new Objective(Loss).Watched(guard.Watch))
            {
                Strategy = strategy,
                BatchSize = BatchSize,
                StepCompleted = guard.Check,
            };
            trainer.FitAsync(data).GetAwaiter().GetResult();

            Tensor Loss(Tensor output, Tensor labels)
            {
                Tensor loss = nn.functional.cross_entropy(output, labels);
                return group.Rank == worldSize - 1 && ++calls == 3 ? fault(loss) : loss;
            }
        });
    }
}
