using System.Runtime.InteropServices;
using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>Custom training loops that clear, discard and differentiate gradients, against plain TorchSharp.</summary>
public class ShardedLoopTests
{
    private const int Steps = 4;

    public static MatrixTheoryData<ZeroStage, string> Clearings { get; } =
        new(Enum.GetValues<ZeroStage>(), ["optimizer", "unattached optimizer", "model", "model in place", "parameters"]);

    public static TheoryData<ZeroStage> Stages { get; } = [.. Enum.GetValues<ZeroStage>()];

    [Theory]
    [MemberData(nameof(Clearings))]
    [Trait("Tier", "Full")]
    public Task Cleared_gradients_stay_out_of_the_next_step(ZeroStage stage, string way) =>
        ComparedLoop.AssertEqualAsync(new() { Stage = stage }, loop =>
        {
            Sequential model = loop.Build(static () => Mlp(8, 2));
            optim.Optimizer optimizer = CreateOptimizer(loop, model, way);
            for (int step = 0; step < Steps; step++)
            {
                Tensor loss = model.call(loop.Draw(step, 8)).square().mean();
                Clear(model, optimizer, way);
                loss.backward();
                // Passes without a clearing between them add up, also one that calls no module.
                model.call(loop.Draw(step + 10, 8)).mean().backward();
                if (stage != ZeroStage.Parameters) model.parameters().Last().square().sum().backward();
                loop.Step(model, optimizer);
            }
        });

    [Theory]
    [MemberData(nameof(Clearings))]
    [Trait("Tier", "Full")]
    public Task A_discriminator_discards_the_generators_backward_pass(ZeroStage stage, string way) =>
        ComparedLoop.AssertEqualAsync(
            new() { Stage = stage, Overlap = true },
            loop =>
            {
                Sequential generator = loop.Build(static () => Mlp(4, 8)), critic = loop.Build(static () => Mlp(8, 1));
                optim.Optimizer generating = CreateOptimizer(loop, generator, way), judging = CreateOptimizer(loop, critic, way);
                for (int step = 0; step < Steps; step++)
                {
                    Clear(generator, generating, way);
                    Tensor fake = generator.call(loop.Draw(step, 4));
                    critic.call(fake).neg().sigmoid().mean().backward();
                    loop.Step(generator, generating);

                    Clear(critic, judging, way);
                    critic.call(loop.Draw(step + 10, 8)).neg().sigmoid().mean().backward();
                    critic.call(fake.detach()).sigmoid().mean().backward();
                    loop.Step(critic, judging);
                }
            },
            ranks: 3);

    [Theory]
    [InlineData(ZeroStage.OptimizerState)]
    [InlineData(ZeroStage.Gradients)]
    public Task A_pass_that_bypasses_all_hooks_is_discarded_too(ZeroStage stage) =>
        ComparedLoop.AssertEqualAsync(new() { Stage = stage }, static loop =>
        {
            Linear model = loop.Build(static () => nn.Linear(8, 8));
            optim.Optimizer optimizer = loop.Attach(model);
            for (int step = 0; step < Steps; step++)
            {
                model.forward(loop.Draw(step, 8)).mean().backward();
                optimizer.zero_grad();
                model.forward(loop.Draw(step + 10, 8)).square().mean().backward();
                loop.Step(model, optimizer);
            }
        });

    [Theory]
    [MemberData(nameof(Stages))]
    public Task Two_optimizers_of_one_model_clear_and_use_only_their_own_gradients(ZeroStage stage) =>
        ComparedLoop.AssertEqualAsync(new() { Stage = stage, Overlap = true }, static loop =>
        {
            Sequential model = loop.Build(static () => Mlp(8, 2));
            optim.Optimizer first = loop.Optimize(model, "0."), second = loop.Optimize(model, "2.weight");
            for (int step = 0; step < Steps; step++)
            {
                model.call(loop.Draw(step, 8)).square().mean().backward();
                loop.Step(model, first);
                first.zero_grad();
                loop.Step(model, second);
                second.zero_grad();
            }
        });

    [Theory]
    [MemberData(nameof(Stages))]
    public Task A_gradient_penalty_is_differentiated(ZeroStage stage) =>
        ComparedLoop.AssertEqualAsync(new() { Stage = stage, Overlap = true }, static loop =>
        {
            Sequential critic = loop.Build(static () => Mlp(8, 1));
            optim.Optimizer optimizer = loop.Attach(critic);
            for (int step = 0; step < Steps; step++)
            {
                optimizer.zero_grad();
                Tensor penalty = Penalize(critic, loop.Draw(step, 8));
                using (no_grad()) critic.call(loop.Draw(step + 20, 8));
                (penalty + critic.call(loop.Draw(step + 10, 8)).mean()).backward();
                loop.Step(critic, optimizer);
            }
        });

    [Fact]
    public async Task A_trainer_differentiates_a_gradient_penalty_under_stage_3()
    {
        using InMemoryDataset data = Models.Data(count: 8, features: 8);
        using Sequential plain = Models.Seeded(1, static () => Mlp(8, 1));
        using SGD optimizer = optim.SGD(plain.parameters(), 0.1);
        for (int step = 0; step < Steps; step++)
        {
            using DisposeScope scope = NewDisposeScope();
            optimizer.zero_grad();
            Penalize(plain, data.Features).backward();
            optimizer.step();
        }

        await RankThreads.Run(2, async group =>
        {
            using Sequential model = Models.Seeded(1, static () => Mlp(8, 1));
            using var strategy = new ShardedDataParallel(group);
            var trainer = new Trainer<(Tensor Points, Tensor)>(
                model, static parameters => optim.SGD(parameters, 0.1), batch => Penalize(model, batch.Points))
            {
                Strategy = strategy,
                BatchSize = 8,
                GradientAccumulation = 2,
            };
            await trainer.FitAsync(data, Steps);
            using (strategy.GatherParameters()) Models.AssertClose(Models.Parameters(plain), Models.Parameters(model), 1e-4, 1e-5);
            return 0;
        });
    }

    [Theory]
    [InlineData(ZeroStage.OptimizerState, ScalarType.Float32)]
    [InlineData(ZeroStage.Gradients, ScalarType.BFloat16)]
    public Task Clamping_between_steps_is_kept(ZeroStage stage, ScalarType type) => RankThreads.Run(2, group =>
    {
        using DisposeScope scope = NewDisposeScope();
        using Sequential model = Models.Seeded(1, () => Mlp(8, 2).to(type));
        using var strategy = new ShardedDataParallel(group, new() { Stage = stage });
        using SGD optimizer = optim.SGD(strategy.OptimizedParameters(model), 0);
        for (int step = 0; step < 2; step++)
        {
            model.call(ones(2, 8, type)).sum().backward();
            strategy.Step(optimizer);
            using var noGradient = no_grad();
            if (step == 0) model.parameters().First().clamp_(-0.125, 0.125);
        }

        Assert.Equal(0.125, model.parameters().First().abs().max().ToDouble());
        return 0;
    });

    [Theory]
    [InlineData("0.weight")]
    [InlineData("4.bias")]
    public Task Clamping_a_sharded_parameter_is_refused(string name) => RankThreads.Run(2, group =>
    {
        using DisposeScope scope = NewDisposeScope();
        using Sequential model = Models.Seeded(1, static () => Mlp(8, 1));
        using var strategy = new ShardedDataParallel(group, new() { Overlap = false });
        strategy.Attach(model);
        using var noGradient = no_grad();
        var error = Assert.Throws<ExternalException>(() => model.get_parameter(name)!.clamp_(0, 1));
        MessageAssert.Names($"'{name}'…GatherParameters", error.Message);
        return 0;
    });

    [Theory]
    [InlineData(1, 0)]
    [InlineData(1, 2)]
    [InlineData(2, 2)]
    public async Task A_penalty_on_sharded_weights_is_refused_in_any_step(int power, int firstStep)
    {
        var errors = await Assert.ThrowsAsync<AggregateException>(
            () => ComparedLoop.AssertEqualAsync(new(), loop => TrainWithPenalty(loop, power, firstStep)));
        Assert.All(errors.InnerExceptions, static error => MessageAssert.Names("'0.weight'…stage 2…ShardedOptions.Units", error.Message));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public async Task The_remedies_for_a_penalty_equal_plain_TorchSharp(int power)
    {
        ShardedOptions[] remedies = [new() { Stage = ZeroStage.Gradients }, new() { Units = static (_, _) => false }];
        foreach (ShardedOptions options in remedies) await ComparedLoop.AssertEqualAsync(options, loop => TrainWithPenalty(loop, power, 1));
    }

    private static void TrainWithPenalty(ComparedLoop loop, int power, int firstStep)
    {
        Sequential model = loop.Build(static () => Mlp(8, 2));
        optim.Optimizer optimizer = loop.Attach(model);
        for (int step = 0; step < Steps; step++)
        {
            optimizer.zero_grad();
            Tensor loss = model.call(loop.Draw(step, 8)).square().mean();
            foreach (Parameter weight in step < firstStep ? [] : model.parameters())
            {
                loss += 0.01 * (power == 1 ? weight.abs() : weight.square()).sum();
            }

            loss.backward();
            loop.Step(model, optimizer);
        }
    }

    private static Sequential Mlp(int inputs, int outputs) =>
        nn.Sequential(nn.Linear(inputs, 16), nn.Tanh(), nn.Linear(16, 16), nn.Tanh(), nn.Linear(16, outputs));

    private static optim.Optimizer CreateOptimizer(ComparedLoop loop, nn.Module model, string way) =>
        way == "unattached optimizer" ? loop.Optimize(model) : loop.Attach(model);

    private static void Clear(nn.Module model, optim.Optimizer optimizer, string way)
    {
        if (way.EndsWith("optimizer", StringComparison.Ordinal)) optimizer.zero_grad();
        else if (way != "parameters") model.zero_grad(set_to_none: way == "model");
        else foreach (Parameter parameter in model.parameters()) parameter.grad = null;
    }

    private static Tensor Penalize(Sequential critic, Tensor points)
    {
        Tensor input = points.detach().requires_grad_(true), score = critic.call(input);
        Tensor slope = autograd.grad([score.sum()], [input], retain_graph: true, create_graph: true)[0];
        return (0.1 * score.square().mean()) + (slope.norm(1) - 1).square().mean();
    }
}
