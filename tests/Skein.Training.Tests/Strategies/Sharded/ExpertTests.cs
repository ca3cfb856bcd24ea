using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>Ranks that call different units, because each sample chooses its expert.</summary>
public class ExpertTests
{
    public static MatrixTheoryData<ZeroStage, bool> Cases { get; } = new([ZeroStage.Gradients, ZeroStage.Parameters], [false, true]);

    [Theory]
    [MemberData(nameof(Cases))]
    [Trait("Tier", "Full")]
    public async Task A_trainer_equals_one_process(ZeroStage stage, bool overlap)
    {
        Strategies.Training training = Train(static () => nn.Sequential(nn.Linear(20, 20), new Mixture(20), new Mixture(5)));
        Strategies.AssertSame(
            await training.Run(new SingleProcess()),
            await RankThreads.Run(3, group => training.Run(new ShardedDataParallel(group, Linears(stage, overlap)))));
    }

    [Theory]
    [MemberData(nameof(Cases))]
    [Trait("Tier", "Full")]
    public Task A_custom_loop_equals_plain_TorchSharp(ZeroStage stage, bool overlap) =>
        ComparedLoop.AssertEqualAsync(
            Linears(stage, overlap),
            static loop =>
            {
                Mixture model = loop.Build(static () => new Mixture(5));
                optim.Optimizer optimizer = loop.Attach(model);
                for (int step = 0; step < 4; step++)
                {
                    // Without a gradient for the input, some ranks clear this pass while others are still in it.
                    model.call(loop.Draw(step + 10, 20).requires_grad_(step % 2 == 0)).mean().backward();
                    if (step < 2) model.zero_grad();
                    else optimizer.zero_grad();
                    model.call(loop.Draw(step, 20)).square().mean().backward();
                    loop.Step(model, optimizer);
                }
            },
            ranks: 4);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Pipeline_stages_equal_one_process()
    {
        Strategies.Training training = Train(static () => nn.Sequential(new Mixture(20), new Mixture(5)));
        Strategies.AssertSame(await training.Run(new SingleProcess()), await RankThreads.Run(4, async group =>
        {
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, new MeshShape(data: 2, pipeline: 2));
            var inner = new ShardedDataParallel(mesh[MeshShape.Data], Linears(ZeroStage.Parameters, overlap: true));
            return await training.Run(new PipelineParallel(mesh[MeshShape.Pipeline], inner: inner));
        }));
    }

    [Theory]
    [MemberData(nameof(Cases))]
    [Trait("Tier", "Full")]
    public async Task A_synchronized_batch_norm_waits_for_the_ranks_that_are_still_in_an_expert(ZeroStage stage, bool overlap) =>
        Strategies.AssertSame(
            await Train(static () => new Mixture(5, nn.BatchNorm1d(5)), accumulation: 1).Run(new SingleProcess()),
            await RankThreads.Run(2, group => Train(() => new Mixture(5, new SyncBatchNorm(group, nn.BatchNorm1d(5))), accumulation: 1)
                .Run(new ShardedDataParallel(group, Linears(stage, overlap)))),
            tolerance: 1e-4);

    [Theory]
    [MemberData(nameof(Cases))]
    [Trait("Tier", "Full")]
    public Task A_loop_that_picks_layers_of_a_Sequential_equals_plain_TorchSharp(ZeroStage stage, bool overlap) =>
        ComparedLoop.AssertEqualAsync(new() { Stage = stage, Overlap = overlap }, static loop =>
        {
            Sequential heads = loop.Build(static () => nn.Sequential(nn.Linear(8, 8), nn.Linear(8, 8), nn.Linear(8, 8)));
            optim.Optimizer optimizer = loop.Attach(heads);
            for (int step = 0; step < 3; step++)
            {
                optimizer.zero_grad();
                Tensor[] rows = loop.Draw(step, 8).requires_grad_(true).split(1);
                cat([.. rows.Select(row => heads[(int)row[0][..3].argmax().item<long>()].call(row))]).square().mean().backward();
                loop.Step(heads, optimizer);
            }
        });

    [Fact]
    public Task Under_stage_2_one_rank_may_run_a_layer_alone() => RankThreads.Run(2, static group =>
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var strategy = new ShardedDataParallel(group, new() { Stage = ZeroStage.Gradients });
        using SGD optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.1);
        if (group.Rank == 0) model.forward(ones(1, 20));
        model.call(ones(1, 20)).sum().backward();
        return strategy.Step(optimizer);
    });

    private static ShardedOptions Linears(ZeroStage stage, bool overlap) =>
        new() { Stage = stage, Overlap = overlap, Units = static (_, module) => module is Linear };

    private static Strategies.Training Train(Func<nn.Module<Tensor, Tensor>> model, int accumulation = 2) => new()
    {
        Model = model,
        Data = static () => Models.Data(count: 24),
        Optimizer = static parameters => optim.SGD(parameters, 0.1),
        BatchSize = 8,
        Accumulation = accumulation,
        Epochs = 2,
    };

    private sealed class Mixture : nn.Module<Tensor, Tensor>
    {
        private readonly ModuleList<Sequential> experts;
        private readonly nn.Module<Tensor, Tensor> norm;
        private readonly int outputs;

        public Mixture(int outputs, nn.Module<Tensor, Tensor>? norm = null)
            : base(nameof(Mixture))
        {
            this.outputs = outputs;
            this.norm = norm ?? nn.Identity();
            experts = [.. Enumerable.Range(0, 4).Select(_ => nn.Sequential(nn.Linear(20, 8), nn.Tanh(), nn.Linear(8, outputs)))];
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            Tensor choice = input.narrow(1, 0, experts.Count).argmax(1), output = zeros(input.shape[0], outputs);
            for (int expert = 0; expert < experts.Count; expert++)
            {
                Tensor rows = choice.eq(expert).nonzero().flatten();
                if (rows.numel() > 0) output = output.index_add(0, rows, experts[expert].call(input.index_select(0, rows)), 1);
            }

            return norm.call(output);
        }
    }
}
