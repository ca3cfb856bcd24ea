using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Batch norm with batches that leave a rank one row, or none.</summary>
public sealed class BatchNormTests
{
    private const int Batch = 12;

    public static TheoryData<string> All => Strategies.Cases(Strategies.All);

    [Theory]
    [MemberData(nameof(All))]
    [Trait("Tier", "Full")]
    public async Task Last_batches_of_every_size_leave_a_finite_model(string kind)
    {
        foreach (int last in (int[])[1, 2, 3, 4, 7])
        {
            Strategies.Training training = Of(Layers, last) with { Accumulation = 2 };
            AssertFinite([await training.Run(new SingleProcess()), .. await training.RunRanks(kind, 3)]);
        }
    }

    [Fact]
    public async Task A_last_batch_of_one_is_harmless_where_forward_bypasses_the_hooks() =>
        AssertFinite(await Of(static () => new Fields(usesCall: false), last: 1).RunRanks("ddp"));

    [Fact]
    public async Task Micro_batches_of_one_are_normalized_by_the_running_statistics()
    {
        Strategies.Training training = Of(Layers, last: 0) with { Accumulation = Batch / 2 };
        Strategies.Outcome frozen = await (training with { Fits = [static (model, _) => ((BatchNorm1d)((Sequential)model)[1]).eval()] })
            .Run(new SingleProcess());
        Strategies.AssertSame(frozen, await training.RunRanks("ddp"));
    }

    [Theory]
    [InlineData("ddp", 1)]
    [InlineData("ddp", 2)]
    [InlineData("overlap", 2)]
    [InlineData("zero1", 2)]
    [InlineData("zero2", 2)]
    [InlineData("zero3", 1)]
    [InlineData("zero3", 2)]
    [Trait("Tier", "Full")]
    public async Task Synchronized_layers_equal_one_process_when_a_rank_gets_no_row(string kind, int last)
    {
        foreach (Func<nn.Module<Tensor, Tensor>> create in (Func<nn.Module<Tensor, Tensor>>[])[Layers, static () => new Fields(true)])
        {
            Strategies.Training training = Of(create, last);
            Strategies.AssertSame(await training.Run(new SingleProcess()), await Synchronized(training).RunRanks(kind, 3), 1e-4);
        }
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("local")]
    [InlineData("gossip")]
    [Trait("Tier", "Full")]
    public async Task Synchronized_layers_take_unequal_numbers_of_micro_batches(string kind)
    {
        foreach (int last in (int[])[2, 4]) AssertFinite(await Synchronized(Of(Layers, last) with { Accumulation = 2 }).RunRanks(kind, 3));
    }

    [Fact]
    public async Task A_synchronized_layer_in_a_pipeline_takes_a_replica_without_rows()
    {
        Strategies.Training training = Of(Layers, last: 1);
        Strategies.Outcome[] ranks = await RankThreads.Run(4, async world =>
        {
            await using var stages = (await world.SplitAsync(world.Rank / 2, world.Rank))!;
            await using var replicas = (await world.SplitAsync(world.Rank % 2, world.Rank))!;
            Strategies.Training converted = training with { Fits = [(model, _) => SyncBatchNorm.Convert(model, replicas)] };
            return await converted.Run(new PipelineParallel(stages, inner: new DataParallel(replicas)));
        });
        Strategies.AssertSame(await training.Run(new SingleProcess()), ranks, 1e-4);
    }

    [Fact]
    public async Task A_custom_loop_equals_plain_TorchSharp_when_a_rank_gets_no_row()
    {
        using Tensor rows = Models.Seeded(3, static () => randn(2, 20));
        using var plain = Models.Seeded(1, static () => new Fields(true));
        using var alone = optim.SGD(plain.parameters(), 0.1);
        plain.call(rows).square().sum().div(2).backward();
        alone.step();
        await RankThreads.Run(3, group =>
        {
            using var model = Models.Seeded(1, static () => new Fields(true));
            using var strategy = new DataParallel(group);
            SyncBatchNorm.Convert(model, strategy);
            using var optimizer = optim.SGD(model.parameters(), 0.1);
            strategy.Attach(model, optimizer);
            using DisposeScope scope = NewDisposeScope();
            Tensor own = strategy.PartOf(rows);
            model.call(own).square().sum().backward();
            strategy.Step(optimizer, weight: own.shape[0]);
            Models.AssertClose(Models.Parameters(plain), Models.Parameters(model), 1e-4, 1e-4);
            return true;
        });
    }

    [Fact]
    public async Task A_typed_field_that_is_run_with_forward_is_named()
    {
        var errors = await Assert.ThrowsAsync<AggregateException>(
            () => Synchronized(Of(static () => new Fields(usesCall: false), last: 0)).RunRanks("ddp"));
        Assert.All(errors.InnerExceptions, static error => Assert.Matches("'norm'.*call", error.Message));
    }

    private static Strategies.Training Of(Func<nn.Module<Tensor, Tensor>> model, int last) => new()
    {
        Model = model,
        Data = () => Models.Data(count: (2 * Batch) + last),
        Optimizer = static parameters => optim.SGD(parameters, 0.02),
        BatchSize = Batch,
        Epochs = 2,
    };

    private static Strategies.Training Synchronized(Strategies.Training training) =>
        training with { Fits = [static (model, strategy) => SyncBatchNorm.Convert(model, (GroupStrategy)strategy)] };

    private static void AssertFinite(Strategies.Outcome[] outcomes) => Assert.All(outcomes, static outcome =>
    {
        Assert.All(outcome.State.Values.SelectMany(static values => values), static value => Assert.True(float.IsFinite(value)));
        Assert.True(double.IsFinite(outcome.Evaluation.Loss));
    });

    private static Sequential Layers() => nn.Sequential(nn.Linear(20, 8), nn.BatchNorm1d(8, eps: 0.01), nn.Tanh(), nn.Linear(8, 5));

    private sealed class Fields : nn.Module<Tensor, Tensor>
    {
        private readonly Linear first = nn.Linear(20, 8);
        private readonly BatchNorm1d norm = nn.BatchNorm1d(8, eps: 0.01);
        private readonly ModuleList<BatchNorm2d> others = nn.ModuleList(nn.BatchNorm2d(2));
        private readonly Linear head = nn.Linear(8, 5);
        private readonly bool usesCall;

        public Fields(bool usesCall)
            : base(nameof(Fields))
        {
            this.usesCall = usesCall;
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            Tensor hidden = usesCall ? norm.call(first.call(input)) : norm.forward(first.call(input));
            return head.call(others[0].call(hidden.tanh().view(input.shape[0], 2, 2, 2)).flatten(1));
        }
    }
}
