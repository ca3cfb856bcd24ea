using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Habits of custom loops that give a wrong model are refused, or warned about where there is no proof.</summary>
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
    public async Task Ranks_that_shuffle_differently_are_refused(string kind, string form)
    {
        string[] reports = await TrainAsync(kind, steps: 24, beforeForward: (strategy, _, step) =>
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
        Assert.Matches("^error.*PartOf.*DistributedLoop", Assert.Single(reports));
    }

    [Theory]
    [InlineData(2)]
    [InlineData(3)]
    public async Task A_few_samples_in_another_order_are_only_warned_about(int steps)
    {
        string[] reports = await TrainAsync("ddp", steps, beforeForward: static (strategy, _, step) =>
        {
            long[] batch = Shuffle(seed: 1, step);
            if (strategy.Rank == 1 && step == 0) Array.Reverse(batch);
            strategy.PartOf(batch);
        });
        Assert.Matches("^warning.*PartOf", Assert.Single(reports));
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
    [InlineData("ddp", 0.05, "error.*maxNorm: 0.05")]
    [InlineData("overlap", 0.001, "error.*maxNorm: 0.001")]
    [InlineData("ddp", double.PositiveInfinity, null)]
    [InlineData("ddp", 1000, null)]
    [InlineData("local", 0.05, null)]
    [InlineData("zero1", 0.05, "warning.*maxNorm")]
    [InlineData("zero2", 0.05, "warning.*maxNorm")]
    public async Task Clipping_the_norm_of_one_ranks_gradient_is_reported(string kind, double limit, string? expected)
    {
        string[] reports = await TrainAsync(kind, step: (strategy, model, optimizer) =>
        {
            nn.utils.clip_grad_norm_(model.parameters(), limit);
            strategy.Step(optimizer);
        });
        if (expected is null) Assert.Empty(reports);
        else Assert.Matches($"^{expected}", Assert.Single(reports));
    }

    [Theory]
    [InlineData(0.01, "error.*maxValue: 0.01")]
    [InlineData(1000, "warning.*maxValue")]
    public async Task Clipping_the_values_of_one_ranks_gradient_is_refused_once_it_clips(double limit, string expected)
    {
        string[] reports = await TrainAsync("ddp", step: (strategy, model, optimizer) =>
        {
            nn.utils.clip_grad_value_(model.parameters(), limit);
            strategy.Step(optimizer);
        });
        Assert.Matches($"^{expected}", Assert.Single(reports));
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
    public async Task Weights_loaded_on_one_rank_after_Attach_are_refused(string kind, int loaders, bool attachesAgain, bool isWrong)
    {
        string[] reports = await TrainAsync(kind, steps: 2, completes: false, beforeForward: (strategy, model, step) =>
        {
            if (step > 0) return;
            using var noGradient = no_grad();
            if (strategy.Rank < loaders) model.parameters().First().fill_(0.01);
            if (attachesAgain) strategy.Attach(model);
        });
        if (isWrong) Assert.Matches("^error.*load weights before.*DistributedLoop", Assert.Single(reports));
        else Assert.Empty(reports);
    }

    [Theory]
    [InlineData("ddp", "trainer")]
    [InlineData("ddp", "factory")]
    [InlineData("zero2", "trainer")]
    [InlineData("zero2", "factory")]
    public async Task A_trainer_names_a_parameter_in_two_groups(string kind, string use)
    {
        var logger = new RecordingLogger();
        await RankThreads.Run(2, async group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            strategy.LoopCheck.Logger = logger;
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using InMemoryDataset data = Models.Data();
            using SGD optimizer = CreateGroups(model.named_parameters());
            Trainer trainer = use == "trainer"
                ? new(model, optimizer, Models.CrossEntropy) { Strategy = strategy }
                : new(model, CreateOverShards, Models.CrossEntropy) { Strategy = strategy };
            return (await trainer.FitAsync(data)).Steps > 0;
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

    /// <summary>Returns the warnings, and the error of rank 0.</summary>
    private static async Task<string[]> TrainAsync(
        string kind, int steps = Steps, bool completes = true, Action<Strategy, nn.Module, int>? beforeForward = null,
        Action<Strategy, nn.Module, optim.Optimizer>? step = null)
    {
        var logger = new RecordingLogger();
        step ??= static (strategy, _, optimizer) => strategy.Step(optimizer);
        Exception?[] errors = await RankThreads.Run(2, group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            strategy.LoopCheck.Logger = logger;
            Exception? error = Record.Exception(() => Train(strategy));
            // As when the process exits. Only rank 0 inspects its gradients.
            if (error is not null && group.Rank == 0) group.Communicator.Fail(error);
            return error;
        });
        IEnumerable<string> warnings = logger.Warnings.Select(static warning => $"warning: {warning}");
        if (errors[0] is null) return errors[1] is null ? [.. warnings] : throw errors[1]!;
        return [.. warnings, $"error: {Assert.IsType<InvalidOperationException>(errors[0]).Message}"];

        void Train(Strategy strategy)
        {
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
        }
    }
}
