using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A program's writes to half-precision parameters reach the float32 copies that the optimizer updates.</summary>
public sealed class MasterWeightsTests : IDisposable
{
    private const int Steps = 3;
    private const float Limit = 0.125f;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-masters-").FullName;

    public static MatrixTheoryData<string, int> Cases { get; } = new(["ddp", "zero2", "pipeline", "local", "gossip"], [1, Steps]);

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [MemberData(nameof(Cases))]
    [Trait("Tier", "Full")]
    public async Task Clamping_after_a_step_reaches_the_model_and_the_checkpoint(string kind, int clampedStep)
    {
        using nn.Module<Tensor, Tensor> initial = Models.Mlp().to(bfloat16);
        float[] expected = Array.ConvertAll(Models.Parameters(initial), static value => Math.Clamp(value, -Limit, Limit));
        Assert.All(await RankThreads.Run(2, FitAsync), trained => Assert.Equal(expected, trained));
        Assert.All(await RankThreads.Run(2, FitAsync), resumed => Assert.Equal(expected, resumed));

        async Task<float[]> FitAsync(ProcessGroup group)
        {
            using InMemoryDataset data = Models.Data(count: 8);
            using nn.Module<Tensor, Tensor> model = Models.Mlp().to(bfloat16);
            using Strategy strategy = Strategies.Create(kind, group);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0), Models.CrossEntropy)
            {
                Strategy = strategy,
                Checkpoints = new CheckpointOptions(folder) { Resume = true, EverySteps = Steps },
                StepCompleted = step =>
                {
                    if (step.Step == clampedStep) Clamp(model);
                },
            };
            await trainer.FitAsync(data, Steps);
            return Models.Parameters(strategy, model);
        }
    }

    [Fact]
    public async Task A_custom_loop_that_clamps_equals_plain_TorchSharp_with_copies_of_its_own()
    {
        using DisposeScope scope = NewDisposeScope();
        using Linear plain = Create();
        Tensor master = plain.weight.detach().to(float32);
        for (int step = 0; step < Steps; step++)
        {
            plain.zero_grad();
            Backward(plain);
            using var noGradient = no_grad();
            plain.weight.copy_(master.sub_(0.0625 * plain.weight.grad!.to(float32)));
            if (step == 0) plain.weight.copy_(master.clamp_(-Limit, Limit));
        }

        float[][] ranks = await RankThreads.Run(2, static group =>
        {
            using DisposeScope scope = NewDisposeScope();
            using Linear model = Create();
            using var strategy = new DataParallel(group);
            using SGD optimizer = optim.SGD(strategy.OptimizedParameters(model), 0.0625);
            for (int step = 0; step < Steps; step++)
            {
                optimizer.zero_grad();
                Backward(model);
                strategy.Step(optimizer);
                if (step == 0) Clamp(model);
            }

            return Models.Parameters(model);
        });
        Assert.All(ranks, actual => Assert.Equal(Models.Parameters(plain), actual));

        static Linear Create() => Models.Seeded(1, static () => nn.Linear(4, 4, hasBias: false, dtype: bfloat16));

        static void Backward(Linear model) => model.call(ones(1, 4, bfloat16)).sum().backward();
    }

    private static void Clamp(nn.Module model)
    {
        using var noGradient = no_grad();
        foreach (Parameter parameter in model.parameters()) parameter.clamp_(-Limit, Limit);
    }
}
