using Skein.Collectives;
using Skein.Training.Models;
using Skein.Training.Strategies;
using Skein.Training.Strategies.DataParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The default buckets, which let the backward pass hide the transfer.</summary>
public sealed class RefinedBucketTests
{
    private static readonly ProcessGroupOptions Tcp = RankThreads.Defaults with { Transport = TransportKind.Tcp };

    [Theory]
    [InlineData(2)]
    [InlineData(3)]
    public async Task A_large_last_layer_is_sent_before_the_backward_pass_reaches_the_first(int ranks)
    {
        bool[] wasSent = await RankThreads.Run(ranks, group =>
        {
            using var scope = NewDisposeScope();
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.1);
            using var strategy = new DataParallel(group, new DataParallelOptions { Overlap = true });
            strategy.Attach(model);
            bool isTaken = false;
            Tensor input = BackwardNotice.At(ones(2, 8, requires_grad: true), () => isTaken = model.parameters().Last().grad is null);
            model.call(input).sum().backward();
            strategy.Step(optimizer);
            return isTaken;
        });
        Assert.All(wasSent, Assert.True);
    }

    [Fact]
    public async Task Sharded_stage_1_reduces_its_last_layer_during_the_pass_and_equals_one_process()
    {
        var options = new ShardedOptions { Stage = ZeroStage.OptimizerState, Overlap = true };
        int sent = 0;
        // The last batch has two samples, so that one rank has no pass.
        var training = new Strategies.Training { Model = static () => Models.Mlp(), Data = static () => Models.Data(98), Epochs = 1 };
        Strategies.Training observed = training with { Fits = [Observe] };

        Strategies.AssertSame(
            await training.Run(new SingleProcess()),
            await RankThreads.Run(3, group => observed.Run(new ShardedDataParallel(group, options))));

        Assert.Equal((6 * 3) + 2, sent);

        void Observe(nn.Module<Tensor, Tensor> model, Strategy strategy) =>
            model.children().OfType<Linear>().First().register_forward_hook((_, _, output) => !output.requires_grad
                ? output
                : BackwardNotice.At(output, () => Interlocked.Add(ref sent, model.parameters().Last().grad is null ? 1 : 0)));
    }

    [Fact]
    public async Task A_weight_that_is_also_used_before_its_layer_gets_its_whole_gradient()
    {
        var training = new Strategies.Training { Model = static () => new EarlyUse(), Data = static () => Models.Data() };
        var options = new DataParallelOptions { Overlap = true };
        Strategies.AssertSame(
            await training.Run(new SingleProcess()), await RankThreads.Run(3, group => training.Run(new DataParallel(group, options))));
    }

    [Fact]
    public async Task A_replay_takes_the_recorded_layout_and_an_earlier_release_has_none()
    {
        var options = new DataParallelOptions();
        await RankThreads.Run(3, null, group =>
        {
            var original = new TimedChoices();
            List<TimedChoice> log = [];
            Assert.Equal(BucketLayout.Refined, BucketLayouts.Choose(group, options, overlaps: true, original));
            original.WriteTo(log.Add, step: 0);

            var replay = new TimedChoices();
            replay.Replay(log);
            Assert.Equal(BucketLayout.Refined, BucketLayouts.Choose(group, options, overlaps: false, replay));
            replay.Replay([]);
            Assert.Equal(BucketLayout.Plain, BucketLayouts.Choose(group, options, overlaps: false, replay));
            return Task.FromResult(0);
        }, Tcp);
    }

    private static Sequential CreateModel() =>
        Models.Seeded(1, static () => nn.Sequential(nn.Linear(8, 256), nn.Tanh(), nn.Linear(256, 256)));

    private sealed class EarlyUse : nn.Module<Tensor, Tensor>
    {
        private readonly Linear first = nn.Linear(20, 200);
        private readonly Linear wide = nn.Linear(200, 200);

        public EarlyUse()
            : base(nameof(EarlyUse)) => RegisterComponents();

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = nn.functional.linear(first.call(input), wide.weight).tanh();
            return wide.call(hidden).narrow(1, 0, 5);
        }
    }
}
