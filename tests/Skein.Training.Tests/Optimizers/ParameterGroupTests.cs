using Skein.Collectives;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Optimizers with groups of parameters, which a function makes that knows the parameters by their names.</summary>
public sealed class ParameterGroupTests
{
    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("ddp")]
    [InlineData("zero1")]
    [InlineData("zero2")]
    [InlineData("zero3")]
    [InlineData("pipeline")]
    [InlineData("tensor")]
    public async Task No_decay_of_biases_and_a_rate_for_a_layer_equal_one_process(string kind)
    {
        float[] expected = await Baseline.OnceAsync(static () => TrainAsync(new SingleProcess()));
        // Made by the trainer, or by the program over the model's own parameters.
        foreach (bool isGiven in (bool[])[false, true])
        {
            float[][] actual = await RankThreads.Run(2, group => TrainAsync(
                kind == "tensor" ? new TensorParallel(group, TensorParallelPlan.Mlp(Models.Mlp())) : Strategies.Create(kind, group),
                isGiven));
            Models.AssertClose(expected, actual[0], 1e-4, 1e-6);
            Assert.Equal(actual[0], actual[1]);
        }
    }

    [Fact]
    public async Task An_optimizer_that_would_forget_its_steps_is_refused()
    {
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using SGD optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
        await new Trainer(model, optimizer, Models.CrossEntropy).FitAsync(data);
        await RankThreads.Run(1, async group =>
        {
            using var strategy = new ShardedDataParallel(group);
            var trainer = new Trainer(model, optimizer, Models.CrossEntropy) { Strategy = strategy };
            var error = await Assert.ThrowsAsync<NotSupportedException>(() => trainer.FitAsync(data));
            Assert.Contains("has made steps", error.Message, StringComparison.Ordinal);
            return true;
        });
    }

    [Fact]
    public async Task A_piece_of_a_shard_says_which_part_of_which_parameter_it_is() => await RankThreads.Run(2, (ProcessGroup group) =>
    {
        using var strategy = new ShardedDataParallel(group);
        using nn.Module<Tensor, Tensor> model = nn.Sequential(("only", nn.Linear(100, 3)));
        strategy.Attach(model);
        OptimizedParameters parameters = strategy.OptimizedParameters(model);
        Assert.Single(parameters);
        string[] pieces = [.. parameters.ByName().Select(static piece => $"{piece.Name} {piece.Parameter.numel()}")];
        // 300 weights and 3 biases, each on a boundary of 16, are 320 elements.
        Assert.Equal(group.Rank == 0 ? ["only.weight 160"] : ["only.weight 140", "only.bias 3"], pieces);
        Assert.Equal(pieces.Length, parameters.Count);
        return true;
    });

    private static async Task<float[]> TrainAsync(Strategy strategy, bool isGiven = false)
    {
        using (strategy)
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            AdamW? given = isGiven ? Grouped(model.named_parameters()) : null;
            Trainer trainer = given is not null
                ? new(model, given, Models.CrossEntropy) { Strategy = strategy, BatchSize = 24, MaxGradientNorm = 0.5 }
                : new(model, Made, Models.CrossEntropy) { Strategy = strategy, BatchSize = 24, MaxGradientNorm = 0.5 };
            await trainer.FitAsync(data, epochs: 3);
            trainer.Optimizer!.Dispose();
            return [.. strategy.FullParameters(model)
                .SelectMany(static entry => entry.Value.detach().contiguous().data<float>().ToArray())];
        }
    }

    private static AdamW Made(OptimizedParameters parameters) =>
        Grouped(parameters.ByName().Select(static entry => (entry.Name, entry.Parameter)));

    private static AdamW Grouped(IEnumerable<(string Name, Parameter Parameter)> parameters)
    {
        ILookup<(bool, bool), Parameter> groups = parameters.ToLookup(
            static entry => (entry.Name.EndsWith("bias", StringComparison.Ordinal), entry.Name.StartsWith("2.", StringComparison.Ordinal)),
            static entry => entry.Parameter);
        return optim.AdamW(groups.Select(static group => new AdamW.ParamGroup(
            group, new AdamW.Options { LearningRate = group.Key.Item2 ? 0.02 : 0.005, weight_decay = group.Key.Item1 ? 0 : 0.5 })));
    }
}
