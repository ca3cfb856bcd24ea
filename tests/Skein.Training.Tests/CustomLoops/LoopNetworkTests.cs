using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>On a network, a rank begins its step before it knows what the others do. The result is still that of one process.</summary>
public sealed class LoopNetworkTests : IDisposable
{
    private const int Steps = 6, Unusual = 3;

    private readonly LoopKit kit = new() { IsOnNetwork = true };

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData("skip")]
    [InlineData("skip-twice")]
    [InlineData("weight")]
    [InlineData("break")]
    [InlineData("save")]
    public async Task A_rank_that_does_something_else_changes_the_step_as_it_would_on_one_host(string habit)
    {
        using Sequential expected = CreateModel();
        using var alone = optim.SGD(expected.parameters(), 0.05, momentum: 0.5);
        var scheduler = optim.lr_scheduler.ExponentialLR(alone, 0.8);
        List<float> losses = [];
        for (int step = 0; step < (habit == "break" ? Unusual : Steps); step++)
        {
            // The first rank has the first three of a batch's eight samples.
            int lost = IsUnusual(step) && habit is "skip" or "skip-twice" or "weight" ? 3 : 0;
            losses.Add(StepAlone(Loss(expected, BatchOf(step + lost, 8 - lost)), alone, maxNorm: 2));
            scheduler.step();
        }

        (float[] Losses, float[] Values)[] ranks = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05, momentum: 0.5);
            var schedule = optim.lr_scheduler.ExponentialLR(optimizer, 0.8);
            using var loop = new DistributedLoop(model, optimizer, schedule, options);
            List<float> own = [];
            foreach (int step in loop.Steps(Steps))
            {
                Tensor loss = Loss(model, loop.Batch(() => BatchOf(step, 8)));
                string? unusual = IsUnusual(step) && loop.Rank == 0 ? habit : null;
                if (unusual is "skip" or "skip-twice") continue;
                if (unusual == "save") loop.Save(Path.Combine(kit.Folder, "model.bin"));
                own.Add(loop.Step(loss, maxNorm: 2, weight: unusual == "weight" ? 0 : null));
                schedule.step();
                if (habit == "break" && step == Unusual - 1 && loop.Rank == 2) break;
            }

            return (own.ToArray(), ValuesOf(model));
        });

        AssertClose(ValuesOf(expected), ranks[0].Values);
        AssertClose(losses, ranks[1].Losses.Take(losses.Count));
        Assert.All(ranks, rank => Assert.Equal(ranks[0].Values, rank.Values));

        bool IsUnusual(int step) => step == Unusual || (habit == "skip-twice" && step == Unusual + 1);
    }

    [Fact]
    public async Task A_loop_that_only_one_rank_runs_is_named_on_every_rank()
    {
        string[] errors = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return Assert.Throws<InvalidOperationException>(() =>
            {
                foreach (int step in loop.Steps(Steps))
                {
                    loop.Step(Loss(model, loop.Batch(() => BatchOf(step, 8))));
                    if (step == 2 && loop.IsMain) _ = loop.Batches(CreateLoader()).Count();
                }
            }).Message;
        });

        Assert.All(errors, static error => Assert.Contains("not only if IsMain", error));
    }

    private static Tensor[] BatchOf(int step, int samples) => [Features.narrow(0, step, samples), Labels.narrow(0, step, samples)];
}
