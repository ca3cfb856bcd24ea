using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class StrategyCheckTests : IDisposable
{
    private readonly InMemoryDataset data = Models.Data(count: 20);

    public void Dispose() => data.Dispose();

    [Fact]
    public async Task An_exact_strategy_is_equal_and_the_callers_generator_is_left_alone()
    {
        using Tensor before = random.get_rng_state();
        StrategyCheckResult result = await StrategyCheck.RunAsync(3, static group => new ShardedDataParallel(group), CreateModel, FitAsync);
        using Tensor after = random.get_rng_state();
        Assert.Equal(StrategyVerdict.Equal, result.Verdict);
        Assert.InRange(result.Difference, 0, 1e-6);
        Assert.Equal(before.bytes.ToArray(), after.bytes.ToArray());
    }

    [Theory]
    [InlineData(0.5, 1e-3, StrategyVerdict.Different)]
    [InlineData(0.5, 100, StrategyVerdict.Equal)]
    [InlineData(double.NaN, 100, StrategyVerdict.Different)]
    public async Task The_worst_parameter_of_any_rank_is_named(double offset, double tolerance, StrategyVerdict verdict)
    {
        StrategyCheckResult result = await StrategyCheck.RunAsync(3, Replicate, CreateModel, TrainAsync, new() { Tolerance = tolerance });
        Assert.Equal(verdict, result.Verdict);
        Assert.Equal("head.bias", result.WorstTensor);
        Assert.Equal(double.IsNaN(offset) ? double.PositiveInfinity : offset, result.Difference, 1e-5);
        MessageAssert.Names($"{verdict}…'head.bias'", result.ToString());

        async Task TrainAsync(Sequential model, Strategy strategy, ProcessGroup group)
        {
            await FitAsync(model, strategy, group);
            using var noGradient = no_grad();
            if (group.Rank == 2) model.get_parameter("head.bias")!.add_(offset);
        }
    }

    [Fact]
    public async Task Buffers_are_compared_too()
    {
        StrategyCheckResult result = await StrategyCheck.RunAsync(
            2, Replicate, static () => nn.Sequential(("norm", nn.BatchNorm1d(20)), ("head", nn.Linear(20, 5))),
            async (model, strategy, group) =>
            {
                SyncBatchNorm.Convert(model, group);
                await FitAsync(model, strategy, group);
                if (group.Rank == 1) model.get_buffer("norm.running_var")!.add_(1);
            });
        Assert.Equal((StrategyVerdict.Different, "norm.running_var"), (result.Verdict, result.WorstTensor));
    }

    [Fact]
    public async Task A_difference_through_dropout_is_explained()
    {
        StrategyCheckResult result =
            await StrategyCheck.RunAsync(2, Replicate, static () => nn.Sequential(nn.Dropout(), nn.Linear(20, 5)), FitAsync);
        MessageAssert.Names("Different…dropout", result.ToString());
    }

    [Fact]
    public async Task A_rank_that_throws_ends_the_others_and_gives_the_message()
    {
        var error = new FormatException("row 7 is broken");
        StrategyCheckResult result = await StrategyCheck.RunAsync(
            3, Replicate, CreateModel, (model, strategy, group) => group.Rank == 2 ? throw error : FitAsync(model, strategy, group));
        Assert.Same(error, result.Error);
        Assert.Equal("Refused: row 7 is broken", result.ToString());
    }

    [Fact]
    public async Task A_loop_may_throw_while_its_gradients_are_being_sent()
    {
        var overlapping = new DataParallelOptions { Overlap = true, BucketBytes = 128, FirstBucketBytes = 128 };
        StrategyCheckResult result = await StrategyCheck.RunAsync(
            2, group => new DataParallel(group, overlapping), CreateModel, (model, strategy, group) =>
            {
                if (strategy is SingleProcess) return FitAsync(model, strategy, group);
                using DisposeScope scope = NewDisposeScope();
                strategy.Attach(model);
                model.call(data.Features).sum().backward();
                throw new FormatException();
            });
        Assert.IsType<FormatException>(result.Error);
    }

    [Fact]
    public async Task A_loop_that_keeps_the_optimizers_own_step_is_refused()
    {
        StrategyCheckResult result = await StrategyCheck.RunAsync(2, Replicate, CreateModel, (model, strategy, _) =>
        {
            using DisposeScope scope = NewDisposeScope();
            using SGD optimizer = optim.SGD(model.parameters(), 0.1);
            strategy.Attach(model, optimizer);
            Models.CrossEntropy(model.call(strategy.PartOf(data.Features)), strategy.PartOf(data.Labels)).backward();
            optimizer.step();
            strategy.Complete();
            return Task.CompletedTask;
        });
        MessageAssert.Names("Refused…strategy.Step", result.ToString());
    }

    [Fact]
    public async Task An_error_of_the_single_process_is_thrown() => await Assert.ThrowsAsync<FormatException>(
        static () => StrategyCheck.RunAsync(2, Replicate, CreateModel, static (_, _, _) => throw new FormatException()));

    [Fact]
    public async Task A_comparison_that_would_prove_nothing_is_thrown_out()
    {
        using Sequential only = CreateModel();
        await AssertThrowsAsync("Trainer.Strategy", CreateModel, (model, _, group) => FitAsync(model, new SingleProcess(), group));
        await AssertThrowsAsync("learning rate", CreateModel, static (_, _, _) => Task.CompletedTask);
        await AssertThrowsAsync("createModel", () => only, FitAsync);
        await AssertThrowsAsync("'head.bias'…NaN", CreateModel, static (model, _, _) =>
        {
            nn.init.constant_(model.get_parameter("head.bias")!, float.NaN);
            return Task.CompletedTask;
        });

        static async Task AssertThrowsAsync(string names, Func<Sequential> create, Func<Sequential, Strategy, ProcessGroup, Task> train)
        {
            var error = await Assert.ThrowsAsync<InvalidOperationException>(() => StrategyCheck.RunAsync(2, Replicate, create, train));
            MessageAssert.Names(names, error.Message);
        }
    }

    [Fact]
    public async Task Ranks_that_resume_the_single_process_prove_nothing()
    {
        string folder = Directory.CreateTempSubdirectory("skein-check-").FullName;
        using var cleanup = new Core.OnDispose(() => Directory.Delete(folder, recursive: true));
        var error = await Assert.ThrowsAsync<InvalidOperationException>(() => StrategyCheck.RunAsync(2, Replicate, CreateModel, Resume));
        MessageAssert.Names("3…0…Resume", error.Message);

        async Task Resume(Sequential model, Strategy strategy, ProcessGroup group)
        {
            using SGD optimizer = optim.SGD(model.parameters(), 0.1);
            var trainer = new Trainer(model, optimizer, Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 8,
                Checkpoints = new CheckpointOptions(folder) { EverySteps = 3, Resume = true },
            };
            await trainer.FitAsync(data);
        }
    }

    [Fact]
    public async Task The_launchers_checkpoints_are_left_alone()
    {
        Environment.SetEnvironmentVariable("SKEIN_CHECKPOINT_DIR", "checkpoints");
        try
        {
            var error = await Assert.ThrowsAsync<InvalidOperationException>(
                () => StrategyCheck.RunAsync(2, Replicate, CreateModel, FitAsync));
            MessageAssert.Names("SKEIN_CHECKPOINT_DIR", error.Message);
        }
        finally
        {
            Environment.SetEnvironmentVariable("SKEIN_CHECKPOINT_DIR", null);
        }
    }

    [Fact]
    public async Task Cancellation_ends_the_check_and_the_ranks_that_wait_for_a_stuck_one()
    {
        using var cancellation = new CancellationTokenSource();
        var released = new TaskCompletionSource();
        await Assert.ThrowsAnyAsync<OperationCanceledException>(
            () => StrategyCheck.RunAsync(2, Replicate, CreateModel, TrainAsync, cancellationToken: cancellation.Token));
        await released.Task.WaitAsync(Ranks.Limit);

        async Task TrainAsync(Sequential model, Strategy strategy, ProcessGroup group)
        {
            if (group.WorldSize == 1)
            {
                await FitAsync(model, strategy, group);
            }
            else if (group.Rank == 0)
            {
                Assert.ThrowsAny<SkeinException>(() => group.Barrier());
                released.SetResult();
            }
            else
            {
                await cancellation.CancelAsync();
                await released.Task;
            }
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_training_that_never_ends_times_out()
    {
        var released = new TaskCompletionSource();
        var options = new StrategyCheckOptions { Timeout = TimeSpan.FromSeconds(1) };
        await Assert.ThrowsAsync<TimeoutException>(
            () => StrategyCheck.RunAsync(2, Replicate, CreateModel, (_, _, _) => released.Task, options));
        released.SetCanceled();
    }

    private static Strategy Replicate(ProcessGroup group) => new DataParallel(group);

    private static Sequential CreateModel() => nn.Sequential(("first", nn.Linear(20, 8)), ("tanh", nn.Tanh()), ("head", nn.Linear(8, 5)));

    private async Task FitAsync(Sequential model, Strategy strategy, ProcessGroup group)
    {
        using SGD optimizer = optim.SGD(model.parameters(), 0.1);
        await new Trainer(model, optimizer, Models.CrossEntropy) { Strategy = strategy, BatchSize = 8 }.FitAsync(data);
    }
}
