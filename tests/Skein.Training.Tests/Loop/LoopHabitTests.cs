using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Habits of custom loops that give a wrong model get one warning, and similar loops that are right get none.</summary>
public sealed class LoopHabitTests
{
    private const int Samples = 240;
    private const int BatchSize = 30;
    private const int Steps = 10;

    private static readonly string[] Names = [.. Enumerable.Range(0, Samples).Select(static sample => $"{sample}.png")];

    [Theory]
    [InlineData("ddp", "rows")]
    [InlineData("ddp", "columns")]
    [InlineData("ddp", "indices")]
    [InlineData("ddp", "names")]
    [InlineData("ddp", "tuples")]
    [InlineData("zero2", "rows")]
    [InlineData("local", "rows")]
    public async Task Ranks_that_shuffle_differently_are_warned(string kind, string form)
    {
        string[] warnings = await TrainAsync(kind, steps: 24, beforeForward: (strategy, _, step) =>
        {
            long[] batch = Shuffle(seed: strategy.Rank, step);
            object part = form switch
            {
                "rows" => strategy.PartOf(Describe(batch)),
                "columns" => strategy.PartOf(Describe(batch).t(), dimension: 1),
                "indices" => strategy.PartOf(tensor(batch)),
                "names" => strategy.PartOf(Array.ConvertAll(batch, static sample => Names[sample])),
                _ => strategy.PartOf(Array.ConvertAll(batch, static sample => (Describe([sample]), sample % 2))),
            };
            Assert.NotNull(part);
        });
        Assert.Matches("PartOf.*DistributedLoop", Assert.Single(warnings));
    }

    [Theory]
    [InlineData("same order")]
    [InlineData("one rank")]
    [InlineData("noise")]
    [InlineData("replacement")]
    [InlineData("labels")]
    [InlineData("partners")]
    public async Task Parts_that_are_right_get_no_warning(string use)
    {
        Assert.Empty(await TrainAsync("ddp", steps: 24, beforeForward: (strategy, _, step) =>
        {
            var local = new Random((strategy.Rank * 1000) + step);
            long[] Draw(int limit) => [.. Enumerable.Range(0, BatchSize).Select(_ => local.NextInt64(limit))];
            if (use == "one rank" && strategy.Rank == 0) strategy.PartOf(Describe(Shuffle(seed: 7, step)));
            if (use is "same order" or "one rank" or "partners") strategy.PartOf(Describe(Shuffle(seed: 1, step)));
            if (use == "noise") strategy.PartOf(tensor(Draw(int.MaxValue)));
            if (use == "replacement") strategy.PartOf(Describe(Draw(Samples)));
            if (use == "labels") strategy.PartOf(tensor(Draw(10)));
            if (use == "partners") strategy.PartOf(tensor(Shuffle(seed: strategy.Rank, step)));
        }));
    }

    [Theory]
    [InlineData("ddp", 0.05, true)]
    [InlineData("overlap", 0.001, true)]
    [InlineData("ddp", double.PositiveInfinity, false)]
    [InlineData("ddp", 1000, false)]
    [InlineData("local", 0.05, false)]
    [InlineData("zero1", 0.05, true)]
    [InlineData("zero2", 0.05, true)]
    public async Task Clipping_the_norm_of_one_ranks_gradient_is_warned_about(string kind, double limit, bool isWrong)
    {
        string[] warnings = await TrainAsync(kind, step: (strategy, model, optimizer) =>
        {
            nn.utils.clip_grad_norm_(model.parameters(), limit);
            strategy.Step(optimizer);
        });
        if (isWrong) Assert.Matches("clip_grad_norm_.*maxNorm.*DistributedLoop", Assert.Single(warnings));
        else Assert.Empty(warnings);
    }

    [Fact]
    public async Task Clipping_the_values_of_one_ranks_gradient_is_warned_about()
    {
        string[] warnings = await TrainAsync("ddp", step: static (strategy, model, optimizer) =>
        {
            nn.utils.clip_grad_value_(model.parameters(), 0.01);
            strategy.Step(optimizer);
        });
        Assert.Matches("clip_grad_value_.*maxValue", Assert.Single(warnings));
    }

    [Fact]
    public async Task Clipping_that_does_not_run_gets_no_warning()
    {
        Assert.Empty(await TrainAsync("zero2", step: static (strategy, model, optimizer) =>
        {
            if (strategy.WorldSize == 1) nn.utils.clip_grad_norm_(model.parameters(), 0.05);
            strategy.Step(optimizer, maxNorm: 0.05);
        }));
    }

    [Theory]
    [InlineData("ddp", 1, false, true)]
    [InlineData("zero1", 1, false, true)]
    [InlineData("zero2", 1, false, true)]
    [InlineData("zero2", 2, false, false)]
    [InlineData("zero2", 1, true, false)]
    public async Task Weights_loaded_on_one_rank_after_Attach_are_warned_about(string kind, int loaders, bool attachesAgain, bool isWrong)
    {
        string[] warnings = await TrainAsync(kind, steps: 2, completes: false, beforeForward: (strategy, model, step) =>
        {
            if (step > 0) return;
            using var noGradient = no_grad();
            if (strategy.Rank < loaders) model.parameters().First().fill_(0.01);
            if (attachesAgain) strategy.Attach(model);
        });
        if (isWrong) Assert.Matches("load weights before.*DistributedLoop", Assert.Single(warnings));
        else Assert.Empty(warnings);
    }

    [Theory]
    [InlineData("ddp", "attach")]
    [InlineData("ddp", "step")]
    [InlineData("ddp", "trainer")]
    [InlineData("ddp", "factory")]
    [InlineData("zero2", "attach")]
    [InlineData("zero2", "trainer")]
    [InlineData("zero2", "factory")]
    public async Task A_parameter_in_two_groups_is_named(string kind, string use)
    {
        var logger = new RecordingLogger();
        await RankThreads.Run(2, async group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            strategy.LoopCheck.Logger = logger;
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using InMemoryDataset data = Models.Data();
            using SGD optimizer = CreateGroups(model.named_parameters());
            if (use is "trainer" or "factory")
            {
                Trainer trainer = use == "trainer"
                    ? new(model, optimizer, Models.CrossEntropy) { Strategy = strategy }
                    : new(model, CreateOverShards, Models.CrossEntropy) { Strategy = strategy };
                return (await trainer.FitAsync(data)).Steps > 0;
            }

            if (use == "attach") strategy.Attach(model, optimizer);
            else strategy.Attach(model);
            Models.CrossEntropy(model.call(data.Features), data.Labels).backward();
            return strategy.Step(optimizer);
        });
        Assert.Contains("has '4.bias' in several parameter groups", Assert.Single(logger.Warnings), StringComparison.Ordinal);

        static SGD CreateOverShards(OptimizedParameters all) => CreateGroups(all.ByName().Select(static one => (one.Name, one.Parameter)));

        static SGD CreateGroups(IEnumerable<(string Name, Parameter Parameter)> all) => optim.SGD(
            [
                new SGD.ParamGroup([.. all.Select(static one => one.Parameter)], lr: 0.1),
                new SGD.ParamGroup([.. all.Where(static one => one.Name == "4.bias").Select(static one => one.Parameter)], lr: 0.2),
            ],
            0.1);
    }

    [Fact]
    public void A_shared_weight_within_one_group_gets_no_warning()
    {
        var logger = new RecordingLogger();
        using var strategy = new SingleProcess();
        strategy.LoopCheck.Logger = logger;
        using Linear model = Models.Seeded(1, static () => nn.Linear(2, 2));
        using SGD optimizer = optim.SGD([new SGD.ParamGroup([model.weight, model.weight], lr: 0.1), new([model.bias!], lr: 0.2)], 0.1);
        strategy.Attach(model, optimizer);
        strategy.Step(optimizer);
        Assert.Empty(logger.Warnings);
    }

    private static long[] Shuffle(int seed, int step)
    {
        (int epoch, int batch) = Math.DivRem(step, Samples / BatchSize);
        long[] order = [.. Enumerable.Range(0, Samples).Select(static sample => (long)sample)];
        new Random((seed * 1000) + epoch).Shuffle(order);
        return order[(batch * BatchSize)..((batch + 1) * BatchSize)];
    }

    private static Tensor Describe(long[] samples) => (tensor(samples, [samples.Length, 1]) + arange(3.0f)).sin();

    private static async Task<string[]> TrainAsync(
        string kind, int steps = Steps, bool completes = true, Action<Strategy, nn.Module, int>? beforeForward = null,
        Action<Strategy, nn.Module, optim.Optimizer>? step = null)
    {
        var logger = new RecordingLogger();
        step ??= static (strategy, _, optimizer) => strategy.Step(optimizer);
        await RankThreads.Run(2, group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            strategy.LoopCheck.Logger = logger;
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using SGD optimizer = optim.SGD(model.parameters(), 0.1);
            strategy.Attach(model, optimizer);
            for (int done = 0; done < steps; done++)
            {
                using DisposeScope scope = NewDisposeScope();
                beforeForward?.Invoke(strategy, model, done);
                int start = ((done * 8) + (strategy.Rank * 4)) % data.Count;
                optimizer.zero_grad();
                Models.CrossEntropy(model.call(data.Features.narrow(0, start, 4)), data.Labels.narrow(0, start, 4)).backward();
                step(strategy, model, optimizer);
            }

            if (completes) strategy.Complete();
            return true;
        });
        return logger.Warnings;
    }
}
