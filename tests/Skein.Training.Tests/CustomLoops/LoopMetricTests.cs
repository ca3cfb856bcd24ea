using Skein.Collectives;
using Skein.Training.CustomLoops;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The metrics of a <see cref="DistributedLoop"/> are those of one process, or the program is stopped.</summary>
public sealed class LoopMetricTests : IDisposable
{
    private const int Epochs = 4;

    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Fact]
    public void A_program_is_known_by_the_members_that_it_refers_to() =>
        Assert.Equal(new ProgramResults(Combines: true, ReadsRank: true), ProgramResults.Read([typeof(LoopMetricTests).Assembly]));

    [Theory]
    [InlineData(0)]
    [InlineData(3)]
    public async Task A_program_that_combines_nothing_evaluates_all_samples_on_every_rank(int zero)
    {
        List<float> expected = Train(options: null, combines: false);

        kit.Zero = zero;
        List<float>[] ranks = await kit.RunAsync(3, options => Train(options, combines: false));

        Assert.All(ranks, rank => AssertClose(expected, rank));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task A_pass_that_only_looks_like_an_evaluation_trains_like_one_process()
    {
        using Sequential expected = CreateModel();
        using var alone = optim.SGD(expected.parameters(), 0.05);
        foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(expected, batch), alone);

        float[][] ranks = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options) { Program = default };
            model.eval();
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) StepAlone(Loss(model, batch), optimizer);
            return ValuesOf(model);
        });

        Assert.All(ranks, rank => AssertClose(ValuesOf(expected), rank));
    }

    // The last batch has one sample or four, and the ranks' parts of it are unlike those of the pass.
    [Theory]
    [InlineData(8)]
    [InlineData(7)]
    [Trait("Tier", "Full")]
    public async Task The_mean_of_a_last_batchs_loss_is_that_batchs_loss(int batchSize)
    {
        using Sequential alone = CreateModel();
        using var ofAlone = optim.SGD(alone.parameters(), 0.05);
        float expected = CreateLoader(batchSize).Select(batch => StepAlone(Loss(alone, batch), ofAlone)).ToList()[^1];

        float[][] ranks = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            float number = 0;
            Tensor loss = null!;
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader(batchSize)))
            {
                loss = Loss(model, batch);
                number = StepAlone(loss, optimizer);
            }

            return new[] { (float)loop.Mean(number), (float)loop.Mean(loss.item<float>()), loop.Mean(loss.detach()).ToSingle() };
        });

        Assert.All(ranks, rank => AssertClose([expected, expected, expected], rank));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_running_mean_is_weighted_by_the_whole_pass()
    {
        using Sequential alone = CreateModel();
        using var ofAlone = optim.SGD(alone.parameters(), 0.05);
        float expected = CreateLoader(7).Sum(batch => StepAlone(Loss(alone, batch), ofAlone) * batch[0].shape[0]) / Samples;

        float[] ranks = await kit.RunAsync(3, static options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            double total = 0, samples = 0, mean = 0;
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader(7)))
            {
                total += StepAlone(Loss(model, batch), optimizer) * batch[0].shape[0];
                samples += batch[0].shape[0];
                mean = total / samples;
            }

            return (float)loop.Mean(mean);
        });

        AssertClose([expected, expected, expected], ranks);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task An_evaluation_that_is_not_combined_is_right_beside_a_combined_training_sum()
    {
        List<float> expected = [];
        using Sequential alone = CreateModel();
        using var ofAlone = optim.SGD(alone.parameters(), 0.05);
        for (int epoch = 0; epoch < 2; epoch++)
        {
            expected.Add(CreateLoader(5).Sum(batch => StepAlone(Loss(alone, batch), ofAlone) * batch[0].shape[0]));
            expected.Add(CreateLoader().Sum(batch => Loss(alone, batch).ToSingle()));
        }

        List<float>[] ranks = await kit.RunAsync(3, static options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            List<float> losses = [];
            foreach (int epoch in loop.Epochs(2))
            {
                float training = 0, validation = 0;
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader(5)))
                {
                    training += StepAlone(Loss(model, batch), optimizer) * batch[0].shape[0];
                }

                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) validation += Loss(model, batch).ToSingle();
                losses.Add((float)loop.Sum(training));
                losses.Add(validation);
                if (validation < 1e-6) break;
            }

            return losses;
        });

        Assert.All(ranks, rank => AssertClose(expected, rank));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_mean_of_an_evaluations_batch_means_is_that_of_one_process_despite_a_short_last_batch()
    {
        float expected = CreateLoader().Sum(static batch => Loss(CreateModel(), batch).ToSingle());

        float[][] ranks = await kit.RunAsync<float[]>(3, static options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            double sum = 0;
            long count = 0;
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
            {
                sum += Loss(model, batch).ToDouble();
                count += batch[0].shape[0];
            }

            return [(float)loop.Mean(sum), (float)loop.Sum(count)];
        });

        Assert.All(ranks, rank => AssertClose([expected, Samples], rank));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_function_that_trains_or_validates_returns_the_validation_loss_of_one_process()
    {
        using Sequential alone = CreateModel();
        using var ofAlone = optim.SGD(alone.parameters(), 0.05);
        foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(alone, batch), ofAlone);
        float expected = CreateLoader().Sum(batch => Loss(alone, batch).ToSingle());

        float[] ranks = await kit.RunAsync(3, static options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            RunEpoch(trains: true);
            return (float)RunEpoch(trains: false);

            double RunEpoch(bool trains)
            {
                model.train(trains);
                double sum = 0;
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                {
                    Tensor loss = Loss(model, batch);
                    sum += loss.ToDouble();
                    if (trains) StepAlone(loss, optimizer);
                }

                return loop.Mean(sum);
            }
        });

        AssertClose([expected, expected, expected], ranks);
    }

    [Fact]
    public async Task A_part_along_another_dimension_can_be_viewed_like_the_whole_batch()
    {
        float[][] ranks = await kit.RunAsync<float[]>(2, static options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return [.. loop.Batch(static () => arange(8, float32).reshape(2, 4), dimension: 1).view(-1).data<float>()];
        });

        Assert.Equal([[0f, 1, 4, 5], [2f, 3, 6, 7]], ranks);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task One_ranks_break_before_the_epochs_scheduler_step_ends_the_training_on_all()
    {
        int[] epochs = await kit.RunAsync(3, static options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            var scheduler = optim.lr_scheduler.StepLR(optimizer, 1, 0.5);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            int trained = 0;
            foreach (int epoch in loop.Epochs(5))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) StepAlone(Loss(model, batch), optimizer);
                trained++;
                if (epoch == 1 && loop.Rank == 1) break;
                scheduler.step();
            }

            return trained;
        });

        Assert.Equal([2, 2, 2], epochs);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_loop_inside_a_catch_block_ends_like_any_other()
    {
        kit.Checkpoints = kit.SaveEvery(100);

        await kit.RunAsync(2, static options =>
        {
            try
            {
                throw new InsufficientMemoryException();
            }
            catch (InsufficientMemoryException)
            {
                using Sequential model = CreateModel();
                using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
                foreach (int step in loop.Steps(10))
                {
                    loop.Step(Loss(model, loop.Batch<IList<Tensor>>(static () => [Features, Labels])));
                    if (step == 2) break;
                }

                return 0;
            }
        });

        Assert.DoesNotContain(kit.Lines, static line => line.Contains("cannot continue", StringComparison.Ordinal));
        Assert.Empty(kit.Warnings);
        Assert.True(Directory.Exists(Path.Combine(kit.Folder, "checkpoints", "step-00000003")));
    }

    [Theory]
    [InlineData("uncombined", 0, "correct = loop.Sum(correct)")]
    [InlineData("main-in-epoch", 0, "ranks 1")]
    [InlineData("main-in-step", 0, "outside if (loop.IsMain)")]
    [InlineData("dummy", 3, "total += loop.Sum(value)")]
    public async Task A_wrong_metric_stops_every_rank_with_the_line_to_write(string habit, int zero, string remedy)
    {
        kit.Zero = zero;
        string[] errors = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            loop.Program = new(Combines: true, ReadsRank: false);
            return Assert.ThrowsAny<SystemException>(() =>
            {
                foreach (int epoch in loop.Epochs(2))
                {
                    foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                    {
                        float loss = loop.Step(Loss(model, batch));
                        if (habit == "main-in-step" && loop.Rank == 0) loop.Mean(loss);
                    }

                    int batches = loop.Batches(CreateLoader()).Count();
                    if (habit == "dummy" || (habit == "main-in-epoch" && loop.Rank == 0)) loop.Sum(batches);
                }
            }).Message;
        });

        Assert.All(errors, error => Assert.Contains(remedy, error));
    }

    [Fact]
    public async Task A_wrong_metric_after_the_training_fails_the_job_only_once_the_model_is_saved()
    {
        string path = Path.Combine(kit.Folder, "model.bin");
        await kit.RunAsync(2, options => Assert.Throws<NotSupportedException>(() =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
            if (loop.Rank == 0) loop.Mean(1);
            if (loop.IsMain) loop.Save(path);
        }));

        Assert.True(File.Exists(path));
    }

    [Fact]
    public async Task A_rank_that_has_had_only_a_dummy_adds_nothing_to_a_sum()
    {
        double[] counts = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return loop.Sum(loop.Batches([Features[..2]], dimension: 0).Sum(static batch => batch.shape[0]));
        });

        Assert.Equal([2, 2, 2], counts);
    }

    // The survivors of an interrupted epoch leave the loop, as if its validation loss had not improved.
    [Theory]
    [InlineData("epoch", 0, true, 3)]
    [InlineData("epoch", 1, false, 3)]
    [InlineData("epoch", 0, false, 1)]
    [InlineData("test", 1, true, 3)]
    [Trait("Tier", "Full")]
    public async Task A_lost_rank_changes_neither_an_early_stop_nor_a_final_metric(string place, int victim, bool saves, int min)
    {
        List<float> expected = Train(options: null, combines: true);

        (kit.Elastic, kit.Restarts, kit.Checkpoints) = (new ElasticSize(min, 3), true, saves ? kit.SaveEvery(1000) : null);
        var finished = new TaskCompletionSource();
        List<float>?[] ranks = await kit.RunAsync(3, options =>
        {
            try
            {
                var joined = new TaskCompletionSource();
                (string?, bool) loss = options.Group is { Restarts: 0 } own ? (place, own.Rank == victim) : default;
                Task<List<float>> training = Task.Factory.StartNew(
                    () => Train(options, combines: true, loss, joined), CancellationToken.None, TaskCreationOptions.LongRunning,
                    TaskScheduler.Default);
                // Like the launcher, this gives up a rank that still waits to join when the others have finished.
                Task.WaitAny(training, joined.Task, finished.Task);
                if (!training.IsCompleted && !joined.Task.IsCompleted) return null;
                List<float> losses = training.GetAwaiter().GetResult();
                finished.TrySetResult();
                return losses;
            }
            catch (InvalidOperationException error) when (error.Message.Contains("must start again", StringComparison.Ordinal))
            {
                throw new ThreadJob.Death();
            }
        });

        Assert.InRange(ranks.Count(static rank => rank is not null), min, 3);
        Assert.All(ranks.OfType<List<float>>(), rank => AssertClose(expected[^1..], rank[^1..]));
        Assert.DoesNotContain(kit.Warnings, static line => line.Contains("from step 0", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_sum_over_a_training_pass_covers_the_samples_of_a_lost_rank()
    {
        kit.Elastic = new ElasticSize(2, 3);
        double[] counts = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            long samples = 0;
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader(5)))
            {
                if (options.Group!.Rank == 0 && samples == 8) throw new ThreadJob.Death();
                loop.Step(Loss(model, batch));
                samples += batch[0].shape[0];
            }

            return loop.Sum(samples);
        });

        Assert.All(counts, static count => Assert.Equal(Samples, count, precision: 9));
    }

    [Fact]
    public async Task Nothing_remains_of_the_decisions_after_another_ranks_break()
    {
        (double Rate, double Total, int Printed)[] ranks = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.08);
            var scheduler = optim.lr_scheduler.ExponentialLR(optimizer, 0.5);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            double total = 0;
            int printed = 0;
            loop.ExtraState.Register(() => total);
            foreach (int step in loop.Steps(8))
            {
                Tensor loss = loop.Mean(Loss(model, loop.Batch(static () => new[] { Features, Labels })));
                Assert.True(float.IsFinite(StepAlone(loss, optimizer)));
                scheduler.step();
                total += loop.Sum(1);
                if (loop.IsMain) printed++;
                if (step == 2 && loop.Rank == 1) break;
            }

            return (optimizer.ParamGroups.First().LearningRate, total, printed);
        });

        Assert.Equal([(0.01, 6, 3), (0.01, 6, 0)], ranks);
    }

    /// <summary>Returns each epoch's validation loss, and then the test loss. Without options, it trains without Skein.</summary>
    /// <param name="options">The loop's options.</param>
    /// <param name="combines">Whether the program adds up the ranks' sums.</param>
    /// <param name="loss">The evaluation in which a rank is lost, and whether it is this one.</param>
    /// <param name="joined">Is completed once this rank has joined the others.</param>
    private static List<float> Train(
        DistributedLoopOptions? options, bool combines, (string? Place, bool IsVictim) loss = default, TaskCompletionSource? joined = null)
    {
        using Sequential model = CreateModel();
        using var optimizer = optim.SGD(model.parameters(), 0.02);
        using DistributedLoop? loop = options is null ? null : new(model, optimizer, null, options) { Program = new(combines, false) };
        joined?.SetResult();
        List<float> losses = [];
        foreach (int epoch in loop?.Epochs(Epochs) ?? Enumerable.Range(0, Epochs))
        {
            foreach (IList<Tensor> batch in loop?.Batches(CreateLoader()) ?? CreateLoader())
            {
                if (loop is null) StepAlone(Loss(model, batch), optimizer);
                else loop.Step(Loss(model, batch));
            }

            bool isInterrupted = epoch == 1 && loss.Place == "epoch";
            losses.Add(Evaluate(dies: isInterrupted && loss.IsVictim));
            Assert.True(float.IsFinite(losses[^1]));
            if (isInterrupted) break;
        }

        losses.Add(Evaluate(dies: loss is ("test", true)));
        return losses;

        float Evaluate(bool dies)
        {
            double sum = 0;
            foreach ((int index, IList<Tensor> batch) in (loop?.Batches(CreateLoader(7)) ?? CreateLoader(7)).Index())
            {
                if (dies && index == 1) throw new ThreadJob.Death();
                using var noGradient = no_grad();
                sum += Loss(model, batch).ToDouble() * batch[0].shape[0];
            }

            return (float)(combines ? loop?.Sum(sum) ?? sum : sum) / Samples;
        }
    }
}
