using System.Collections.Concurrent;
using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A <see cref="DistributedLoop"/> on several ranks learns what the same loop learns in one process without Skein.</summary>
[Trait("Kind", "Native")]
public sealed class LoopTrainingTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(1, 0)]
    [InlineData(3, 0)]
    [InlineData(3, 1)]
    [InlineData(3, 2)]
    [InlineData(3, 3)]
    public async Task Unequal_and_empty_parts_give_the_losses_and_weights_of_one_process(int ranks, int zero)
    {
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.AdamW(plain.parameters(), 0.05);
        var plainScheduler = optim.lr_scheduler.ExponentialLR(plainOptimizer, 0.5);
        List<float> expected = [];
        for (int epoch = 0; epoch < 2; epoch++)
        {
            foreach (IList<Tensor> batch in CreateLoader()) expected.Add(StepAlone(Loss(plain, batch), plainOptimizer, maxNorm: 1));
            plainScheduler.step();
        }

        kit.Zero = zero;
        var results = await kit.RunAsync(ranks, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.AdamW(model.parameters(), 0.05);
            var scheduler = optim.lr_scheduler.ExponentialLR(optimizer, 0.5);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            List<float> losses = [];
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                {
                    optimizer.zero_grad();
                    losses.Add(loop.Step(Loss(model, batch), maxNorm: 1));
                }

                scheduler.step();
            }

            return (Losses: losses, Values: kit.SaveValues(loop, CreateModel()));
        });

        Assert.All(results, result => AssertClose(expected, result.Losses));
        AssertClose(ValuesOf(plain), results[0].Values);
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task Each_rank_loads_only_its_samples_in_an_order_that_changes_with_the_epoch_and_not_with_the_ranks()
    {
        (long[] alone, _) = await ReadOrderAsync(1);
        (long[] together, int reads) = await ReadOrderAsync(3);

        Assert.Equal(alone, together);
        Assert.All(alone.Chunk(24), static epoch => Assert.Equal(Enumerable.Sequence(0L, 23, 1), epoch.Order()));
        Assert.NotEqual(alone[..24], alone[24..]);
        // Each rank also reads the first sample once, to compare the data.
        Assert.Equal(48 + 3, reads);

        async Task<(long[] Order, int Reads)> ReadOrderAsync(int ranks)
        {
            ConcurrentBag<long> read = [];
            long[][] orders = await kit.RunAsync(ranks, options =>
            {
                using Sequential model = CreateModel();
                using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.01), null, options);
                var loader = utils.data.DataLoader(new Numbered(read), 7, shuffle: true, seed: 5);
                List<long> order = [];
                foreach (int epoch in loop.Epochs(2))
                {
                    foreach (Dictionary<string, Tensor> batch in loop.Batches(loader))
                    {
                        loop.Step(model.call(batch["x"]).mean());
                        order.AddRange(loop.Gather(batch["index"]).data<long>());
                    }
                }

                return order.ToArray();
            });
            return (orders[0], read.Count);
        }
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Batches_of_tensors_have_the_values_and_the_lifetime_of_the_loaders_own(bool disposesBatch)
    {
        await kit.RunAsync(1, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.01), null, options);
            TensorDataset dataset = utils.data.TensorDataset(Features.reshape(Samples, 2, 2), arange(Samples));
            using var loader = utils.data.DataLoader(dataset, 2, shuffler: [24, 3, 3, 0, 7], disposeBatch: disposesBatch);
            List<Tensor> earlier = [];
            foreach ((IList<Tensor> expected, IList<Tensor> batch) in loader.Zip(loop.Batches(loader)))
            {
                Assert.Equal(expected, batch, static (a, b) => a.dtype == b.dtype && a.shape.SequenceEqual(b.shape) && a.Equals(b));
                Assert.All(earlier, rows => Assert.Equal(disposesBatch, rows.IsInvalid));
                earlier.AddRange(batch);
            }

            Assert.Equal(6, earlier.Count);
            return 0;
        });
    }

    [Theory]
    [InlineData(0)]
    [InlineData(3)]
    public async Task Batch_norm_uses_the_global_batch_even_if_the_model_bypasses_its_hooks(int zero)
    {
        using var plain = Initialize(new Normalized());
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        foreach (IList<Tensor> batch in CreateLoader(11)) StepAlone(Loss(plain, batch), plainOptimizer);

        kit.Zero = zero;
        float[][] values = await kit.RunAsync(4, options =>
        {
            using var model = Initialize(new Normalized());
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader(11))) loop.Step(Loss(model, batch));
            return kit.SaveValues(loop, new Normalized());
        });

        AssertClose(ValuesOf(plain), values[0]);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(2)]
    [InlineData(3)]
    public async Task Accumulated_micro_batches_are_summed_as_in_one_process(int zero)
    {
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        foreach ((int index, IList<Tensor> batch) in CreateLoader(5).Index())
        {
            (Loss(plain, batch) / 2).backward();
            if (index % 2 == 0 && index < 4) continue;
            plainOptimizer.step();
            plainOptimizer.zero_grad();
        }

        kit.Zero = zero;
        float[][] values = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach ((int index, IList<Tensor> batch) in loop.Batches(CreateLoader(5)).Index())
            {
                if (index % 2 == 0) loop.Backward(Loss(model, batch) / 2);
                else loop.Step(Loss(model, batch) / 2);
            }

            loop.Step();
            return kit.SaveValues(loop, CreateModel());
        });

        AssertClose(ValuesOf(plain), values[0]);
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData(0, false)]
    [InlineData(0, true)]
    [InlineData(2, true)]
    public async Task A_step_that_one_rank_skips_is_that_of_the_other_ranks_samples(int zero, bool afterForward)
    {
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        var plainScheduler = optim.lr_scheduler.ExponentialLR(plainOptimizer, 0.7);
        foreach ((int index, IList<Tensor> batch) in CreateLoader().Index())
        {
            StepAlone(Loss(plain, index == 1 ? [batch[0][4..], batch[1][4..]] : batch), plainOptimizer);
            plainScheduler.step();
        }

        kit.Zero = zero;
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            var scheduler = optim.lr_scheduler.ExponentialLR(optimizer, 0.7);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            foreach ((int index, IList<Tensor> batch) in loop.Batches(CreateLoader()).Index())
            {
                bool skips = index == 1 && loop.Rank == 0;
                if (skips && !afterForward) continue;
                Tensor loss = Loss(model, batch);
                if (skips) continue;
                loop.Step(loss);
                scheduler.step();
            }

            return ValuesOf(model);
        });

        Assert.Equal(values[0], values[1]);
        AssertClose(ValuesOf(plain), values[0]);
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task Batch_norm_tolerates_a_skipping_rank_and_a_pass_on_the_main_rank_alone()
    {
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel(hasBatchNorm: true);
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach ((int index, IList<Tensor> batch) in loop.Batches(CreateLoader(6)).Index())
            {
                if (index == 1 && loop.Rank == 1) continue;
                Tensor loss = Loss(model, batch);
                if (index == 2 && loop.Rank == 1) continue;
                loop.Step(loss);
                using var noGradient = no_grad();
                if (loop.IsMain) model.call(Features);
            }

            return ValuesOf(model);
        });

        Assert.Equal(values[0], values[1]);
        Assert.NotEqual(ValuesOf(CreateModel(hasBatchNorm: true))[0], values[0][0]);
    }

    [Fact]
    public async Task A_loop_that_counts_steps_splits_the_batches_that_it_draws_and_weights_their_terms()
    {
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        for (int step = 0; step < 4; step++) StepAlone(MaskedLoss(plain, Draw(step)).Loss, plainOptimizer);

        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int step in loop.Steps(4))
            {
                (Tensor loss, long terms) = MaskedLoss(model, loop.Batch(() => Draw(step)));
                loop.Step(loss, weight: terms);
            }

            return ValuesOf(model);
        });

        AssertClose(ValuesOf(plain), values[1]);

        static (Tensor X, int[] Rows) Draw(int step) => (Features[step..(step + 9)], [.. Enumerable.Range(step, 9)]);

        static (Tensor Loss, long Terms) MaskedLoss(Sequential model, (Tensor X, int[] Rows) batch)
        {
            Tensor counts = tensor(batch.Rows).remainder(4).ne(0);
            return (model.call(batch.X)[counts].square().mean(), counts.sum().ToInt64());
        }
    }

    [Fact]
    public async Task A_parameter_that_is_unfrozen_during_training_is_synchronized()
    {
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        for (int epoch = 0; epoch < 2; epoch++)
        {
            plain.parameters().First().requires_grad = epoch > 0;
            foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(plain, batch), plainOptimizer);
        }

        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            model.parameters().First().requires_grad = false;
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int epoch in loop.Epochs(2))
            {
                model.parameters().First().requires_grad = epoch > 0;
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
            }

            return ValuesOf(model);
        });

        AssertClose(ValuesOf(plain), values[1]);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(2)]
    public async Task Two_optimizers_of_one_model_step_on_one_loss(int zero)
    {
        using Sequential plain = CreateModel();
        (optim.Optimizer body, optim.Optimizer head) = CreateOptimizers(plain);
        foreach (IList<Tensor> batch in CreateLoader())
        {
            head.zero_grad();
            StepAlone(Loss(plain, batch), body);
            head.step();
        }

        kit.Zero = zero;
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            (optim.Optimizer first, optim.Optimizer second) = CreateOptimizers(model);
            using var loop = new DistributedLoop(model, first, null, options);
            loop.Add(model, second);
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
            return ValuesOf(model);
        });

        AssertClose(ValuesOf(plain), values[1]);

        static (optim.Optimizer, optim.Optimizer) CreateOptimizers(Sequential model) =>
            (optim.SGD(model.parameters().Take(2), 0.05), optim.Adam(model.parameters().Skip(2), 0.01));
    }

    [Fact]
    public async Task Batches_of_the_programs_own_type_train_like_one_process()
    {
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        double expected = CreateLoader().Sum(batch => StepAlone(Loss(plain, batch), plainOptimizer));

        var results = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            double sum = 0;
            foreach (NamedBatch batch in loop.Batches(CreateLoader().Select(static batch => new NamedBatch(batch[0], batch[1], CPU))))
            {
                sum += loop.Mean(StepAlone(Loss(model, [batch.Inputs, batch.Targets.to(batch.Device)]), optimizer));
            }

            return (Values: ValuesOf(model), Sum: sum);
        });

        AssertClose(ValuesOf(plain), results[2].Values);
        Assert.Equal(expected, results[2].Sum, 1e-4);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Metrics_of_an_evaluation_count_every_sample_once(bool combinesEachBatch)
    {
        using Sequential plain = CreateModel();
        double expected = Loss(plain, [Features, Labels]).ToDouble();

        var results = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            double sum = 0, count = 0;
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
            {
                double loss = Loss(model, batch).ToDouble(), samples = batch[0].shape[0];
                if (combinesEachBatch) (loss, samples) = (loop.Mean(loss), loop.Sum(samples));
                sum += loss * samples;
                count += samples;
            }

            return combinesEachBatch ? (Mean: sum / count, Count: count) : (Mean: loop.Mean(sum / count), Count: loop.Sum(count));
        });

        Assert.All(results, result => Assert.Equal((Math.Round(expected, 4), Samples), (Math.Round(result.Mean, 4), result.Count)));
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_break_on_the_main_rank_ends_that_loop_on_all_ranks(bool leavesBatches)
    {
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        for (int epoch = 0; epoch < (leavesBatches ? 3 : 2); epoch++)
        {
            foreach (IList<Tensor> batch in CreateLoader().Take(leavesBatches ? 2 : 4)) StepAlone(Loss(plain, batch), plainOptimizer);
        }

        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int epoch in loop.Epochs(3))
            {
                foreach ((int index, IList<Tensor> batch) in loop.Batches(CreateLoader()).Index())
                {
                    loop.Step(Loss(model, batch));
                    if (loop.IsMain && leavesBatches && index == 1) break;
                }

                if (loop.IsMain && !leavesBatches && epoch == 1) break;
            }

            return ValuesOf(model);
        });

        Assert.All(values, own => AssertClose(ValuesOf(plain), own));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task The_main_rank_alone_can_save_a_model_that_no_rank_has_whole()
    {
        kit.Zero = 3;
        string path = Path.Combine(kit.Folder, "model.safetensors");
        await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0), null, options);
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
            if (loop.IsMain) loop.Save(path);
            return 0;
        });

        using Sequential loaded = Initialize(CreateModel(), phase: 9);
        SafeTensors.Load(path, loaded);
        Assert.Equal(ValuesOf(CreateModel()), ValuesOf(loaded));
    }

    [Theory]
    [InlineData(0)]
    [InlineData(3)]
    public async Task Every_rank_can_load_a_model_with_tied_weights_as_soon_as_it_is_saved(int zero)
    {
        kit.Zero = zero;
        string path = Path.Combine(kit.Folder, "model.bin");
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = Initialize(CreateTied());
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0), null, options);
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(model.call(batch[0]).mean());
            loop.Save(path);
            return ValuesOf(CreateTied().load(path));
        });

        Assert.All(values, static own => Assert.Equal(ValuesOf(Initialize(CreateTied())), own));

        static Sequential CreateTied()
        {
            Linear first = nn.Linear(4, 4), second = nn.Linear(4, 4);
            second.weight = first.weight;
            return nn.Sequential(first, nn.Tanh(), second);
        }
    }

    [Theory]
    [InlineData(0)]
    [InlineData(2)]
    public async Task Weights_that_the_main_rank_loads_between_epochs_reach_all_ranks(int zero)
    {
        using Sequential plain = Initialize(CreateModel(), phase: 5);
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(plain, batch), plainOptimizer);

        kit.Zero = zero;
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int epoch in loop.Epochs(2))
            {
                if (epoch == 1 && loop.IsMain) Initialize(model, phase: 5);
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
            }

            return ValuesOf(model);
        });

        Assert.All(values, own => AssertClose(ValuesOf(plain), own));
        Assert.Empty(kit.Warnings);
    }

    private sealed class Numbered(ConcurrentBag<long> read) : utils.data.Dataset
    {
        public override long Count => 24;

        public override Dictionary<string, Tensor> GetTensor(long index)
        {
            read.Add(index);
            return new() { ["x"] = Features[index], ["index"] = tensor(index) };
        }
    }

    private sealed class Normalized : nn.Module<Tensor, Tensor>
    {
        private readonly nn.Module<Tensor, Tensor> first = nn.Linear(4, 6);
        private readonly nn.Module<Tensor, Tensor> norm = nn.BatchNorm1d(6);
        private readonly nn.Module<Tensor, Tensor> last = nn.Linear(6, 1);

        public Normalized()
            : base(nameof(Normalized)) => RegisterComponents();

        public override Tensor forward(Tensor input) => last.call(norm.forward(first.call(input)).tanh());
    }

    private sealed record NamedBatch(Tensor Inputs, Tensor Targets, Device Device);
}
