using Skein.Collectives;
using Skein.Training.Compression;
using Skein.Training.LibTorch;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A program that keeps its own <c>backward()</c> and <c>step()</c> trains on several ranks as it does without Skein.</summary>
[Trait("Kind", "Native")]
public sealed class LoopOwnBackwardTests : IDisposable
{
    private const int Epochs = 2;

    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public async Task LBFGS_clears_its_gradients_and_trains_as_without_Skein()
    {
        using Sequential plain = CreateModel();
        using var ofPlain = optim.LBFGS(plain.parameters(), 0.1, max_iter: 3);
        Minimize(plain, ofPlain, [Features, Labels]);

        float[][] actual = await kit.RunAsync(2, static options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.LBFGS(model.parameters(), 0.1, max_iter: 3);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            foreach (int step in loop.Steps(1)) Minimize(model, optimizer, loop.Batch<Tensor[]>(static () => [Features, Labels]));
            return ValuesOf(model);
        });

        // A handle with two owners would crash the process here.
        GC.Collect();
        GC.WaitForPendingFinalizers();
        Assert.All(actual, values => Assert.Equal(ValuesOf(plain), values, static (a, b) => Math.Abs(a - b) < 1e-4));

        static void Minimize(Sequential model, LBFGS optimizer, Tensor[] batch) => optimizer.step(() =>
        {
            optimizer.zero_grad();
            Tensor loss = nn.functional.mse_loss(model.call(batch[0]), batch[1]);
            loss.backward();
            return loss;
        });
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Save_writes_a_module_that_the_loop_does_not_know()
    {
        string path = Path.Combine(kit.Folder, "average.bin");
        float[][] saved = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel(), average = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int step in loop.Steps(2)) loop.Step(model.call(loop.Batch(static () => Features)).square().mean());
            using (no_grad()) average.parameters().First().copy_(2 * model.parameters().First());
            loop.Save(path, average);
            return ValuesOf(average);
        });

        using Sequential loaded = CreateModel();
        loaded.load(path);
        Assert.Equal(saved[0], ValuesOf(loaded));
    }

    [Fact]
    public void LibTorch_reports_each_gradient_and_then_the_end_of_the_pass()
    {
        using Sequential model = CreateModel();
        List<string> events = [];
        using (var hooks = new AutogradHooks(() => events.Add("end")))
        {
            foreach ((string name, Parameter parameter) in model.named_parameters())
            {
                hooks.Add(parameter, () =>
                {
                    if (events.Count == 0) hooks.QueuePassEnd();
                    events.Add(parameter.grad is null ? "no gradient" : name[..1]);
                });
            }

            model.forward(Features).sum().backward();
        }

        model.forward(Features).sum().backward();

        Assert.Equal(["3", "3", "0", "0", "end"], events);
    }

    // The three ranks have 3, 3 and 2 samples of a batch, and 1, 0 and 0 of the last one.
    [Theory]
    [InlineData("plain", false)]
    [InlineData("plain", true)]
    [InlineData("no-modules", false)]
    [InlineData("clip", true)]
    [InlineData("mask", false)]
    [InlineData("accumulate", false)]
    [InlineData("accumulate", true)]
    [InlineData("batch-norm", false)]
    [InlineData("batch-norm", true)]
    [InlineData("dice", true)]
    [InlineData("penalty", false)]
    [InlineData("sharpness", true)]
    [InlineData("adversarial", false)]
    [InlineData("manual", false)]
    public async Task The_program_trains_like_one_process(string habit, bool overlaps)
    {
        float[] expected = Train(habit, options: null);

        if (overlaps) kit.Strategy = static group => CreateOverlapping(group);
        float[][] ranks = await kit.RunAsync(3, options => Train(habit, options));

        AssertClose(expected, ranks[0]);
        Assert.All(ranks, rank => Assert.Equal(ranks[0], rank));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task A_later_optimizer_with_an_unfrozen_parameter_trains_like_one_process()
    {
        float[] expected = Unfreeze(options: null);

        kit.Strategy = static group => CreateOverlapping(group);
        float[][] ranks = await kit.RunAsync(3, Unfreeze);

        AssertClose(expected, ranks[0]);
        Assert.All(ranks, rank => Assert.Equal(ranks[0], rank));
        Assert.Empty(kit.Warnings);

        static float[] Unfreeze(DistributedLoopOptions? options)
        {
            using Sequential model = CreateModel();
            Parameter[] weights = [.. model.parameters()];
            weights[0].requires_grad = false;
            using var optimizer = optim.SGD(weights[1..], 0.05, momentum: 0.5);
            using DistributedLoop? loop = options is null ? null : new DistributedLoop(model, optimizer, null, options);
            foreach (int epoch in loop?.Epochs(Epochs) ?? Enumerable.Range(0, Epochs))
            {
                if (epoch == 1) weights[0].requires_grad = true;
                using var later = optim.Adagrad(weights, 0.01, initial_accumulator_value: 1);
                foreach (IList<Tensor> batch in loop?.Batches(CreateLoader()) ?? CreateLoader())
                {
                    Loss(model, batch).backward();
                    if (epoch == 1) later.step();
                    else optimizer.step();
                    model.zero_grad();
                }
            }

            return ValuesOf(model);
        }
    }

    [Fact]
    public async Task Two_models_with_two_losses_train_like_one_process()
    {
        float[] expected = TrainAdversaries(options: null);

        float[][] ranks = await kit.RunAsync(3, TrainAdversaries);

        Assert.All(ranks, rank => AssertClose(expected, rank));
    }

    [Theory]
    [InlineData("plain", 3)]
    [InlineData("accumulate", 1)]
    public async Task A_stopped_program_resumes_on_other_ranks(string habit, int interval)
    {
        float[] expected = Train(habit, options: null);

        kit.Checkpoints = kit.SaveEvery(interval);
        await kit.RunAsync(2, options => Assert.Throws<TimeoutException>(() => Train(habit, options, FailInLastBatch)));
        kit.Checkpoints = kit.SaveEvery(interval, resumes: true);
        (float[] Values, int Batches)[] ranks = await kit.RunAsync(3, options =>
        {
            int batches = 0;
            return (Train(habit, options, (_, _, _) => batches++), batches);
        });

        AssertClose(expected, ranks[0].Values);
        Assert.Equal(2, ranks[0].Batches);

        static void FailInLastBatch(DistributedLoop loop, int epoch, long samples)
        {
            if (epoch == Epochs - 1 && samples == 1) throw new TimeoutException();
        }
    }

    [Theory]
    [InlineData("mask")]
    [InlineData("batch-norm")]
    [Trait("Tier", "Full")]
    public async Task An_elastic_job_repeats_the_step_in_which_it_loses_a_rank(string habit)
    {
        float[] expected = Train(habit, options: null);

        kit.Elastic = new ElasticSize(2, 3);
        kit.Strategy = static group => CreateOverlapping(group);
        float[]?[] ranks = await kit.RunAsync(3, options =>
        {
            try
            {
                return Train(habit, options, static (loop, epoch, _) =>
                {
                    if (epoch == 1 && loop is { Rank: 2, WorldSize: 3 }) throw new TimeoutException();
                });
            }
            catch (TimeoutException)
            {
                return null;
            }
        });

        Assert.Equal(2, ranks.Count(static rank => rank is not null));
        Assert.All(ranks.OfType<float[]>(), rank => AssertClose(expected, rank));
    }

    [Fact]
    public async Task Compressed_gradients_are_equal_on_all_ranks_and_near_the_exact_ones()
    {
        float[] expected = Train("clip", options: null);

        kit.Strategy = static group => CreateOverlapping(group, new() { Rules = new(CompressionSpec.Parse("fp16")) });
        float[][] ranks = await kit.RunAsync(3, options => Train("clip", options));

        Assert.Equal(expected, ranks[0], static (a, b) => Math.Abs(a - b) < 1e-3);
        Assert.All(ranks, rank => Assert.Equal(ranks[0], rank));
    }

    [Fact]
    public async Task A_break_on_one_rank_ends_the_training_before_the_others_step_again()
    {
        using Sequential expected = CreateModel();
        using var alone = optim.Adam(expected.parameters(), 0.01);
        for (int step = 0; step < 3; step++) StepAlone(Loss(expected, Rows(step, 8)), alone);

        float[][] ranks = await kit.RunAsync(3, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.Adam(model.parameters(), 0.01);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            foreach (int step in loop.Steps(6))
            {
                if (step == 3 && loop.Rank == 2) break;
                StepAlone(Loss(model, loop.Batch(() => Rows(step, 8))), optimizer);
            }

            return ValuesOf(model);
        });

        Assert.All(ranks, rank => AssertClose(ValuesOf(expected), rank));
    }

    [Fact]
    public async Task A_batch_that_only_some_ranks_skip_is_an_error_before_the_update()
    {
        (string Error, float[] Values)[] ranks = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            Exception error = Assert.ThrowsAny<Exception>(() =>
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                {
                    if (loop.Rank == 0) StepAlone(Loss(model, batch), optimizer);
                }
            });
            return (error.Message, ValuesOf(model));
        });

        Assert.Contains("rank 1 did not call backward() in step 1", ranks[0].Error);
        Assert.Equal(ValuesOf(CreateModel()), ranks[0].Values);
    }

    [Theory]
    [InlineData(2, false)]
    [InlineData(3, false)]
    [InlineData(0, true)]
    public async Task Sharding_and_float16_refuse_the_first_step_and_name_the_lines_to_change(int zero, bool isHalf)
    {
        kit.Zero = zero;
        (string Error, int Batches)[] ranks = await kit.RunAsync(2, options =>
        {
            int batches = 0;
            if (isHalf) options = options with { MixedPrecision = MixedPrecision.Float16 };
            return (Assert.Throws<NotSupportedException>(() => Train("plain", options, (_, _, _) => batches++)).Message, batches);
        });

        Assert.All(ranks, static rank => Assert.Contains("loop.Step(loss)", rank.Error));
        Assert.All(ranks, static rank => Assert.Equal(1, rank.Batches));
    }

    [Theory]
    [InlineData(false, "between loop.Backward and loop.Step")]
    [InlineData(true, "follows loop.Backward(loss)")]
    public async Task Gradients_that_Backward_has_not_reduced_yet_must_stay_untouched(bool addsToThem, string cause)
    {
        // A delegate from outside the program shows only at run time.
        Action<nn.Module> clip = static module => nn.utils.clip_grad_norm_(module.parameters(), 0.1);
        string[] errors = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return Assert.Throws<NotSupportedException>(() =>
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                {
                    loop.Backward(Loss(model, batch));
                    if (addsToThem) Loss(model, batch).backward();
                    else clip(model);
                    loop.Step();
                }
            }).Message;
        });

        Assert.All(errors, error => Assert.Contains(cause, error));
    }

    [Fact]
    public async Task A_scheduler_that_only_the_main_rank_steps_applies_to_all()
    {
        using Sequential expected = CreateModel();
        using var alone = optim.SGD(expected.parameters(), 0.05);
        for (int step = 0; step < 4; step++)
        {
            alone.ParamGroups.First().LearningRate = 0.05 * Math.Pow(0.5, step);
            StepAlone(Loss(expected, Rows(step, 8)), alone);
        }

        float[][] ranks = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            var scheduler = optim.lr_scheduler.ExponentialLR(optimizer, 0.5);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            foreach (int step in loop.Steps(4))
            {
                StepAlone(Loss(model, loop.Batch(() => Rows(step, 8))), optimizer);
                if (loop.IsMain) scheduler.step();
            }

            return ValuesOf(model);
        });

        Assert.All(ranks, rank => AssertClose(ValuesOf(expected), rank));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task A_rate_that_follows_each_ranks_own_loss_is_an_error()
    {
        string[] errors = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            return Assert.Throws<InvalidOperationException>(() =>
            {
                foreach (int step in loop.Steps(4))
                {
                    float loss = StepAlone(Loss(model, loop.Batch(() => Rows(step, 8))), optimizer);
                    // The review of the code leaves a program alone that reads its rank.
                    optimizer.ParamGroups.First().LearningRate = 0.01 * (loss + loop.Rank);
                }
            }).Message;
        });

        Assert.All(errors, static error => Assert.Contains("scheduler.step(loop.Mean(loss))", error));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_used_rows_of_a_large_embedding_table_cross_a_network_with_their_weights()
    {
        float[] expected = TrainTable(options: null);

        kit.IsOnNetwork = true;
        kit.Strategy = static group => new DataParallel(group, new() { SendsUsedRows = true });
        float[][] ranks = await kit.RunAsync(3, TrainTable);

        Assert.All(ranks, rank => AssertClose(expected, rank));

        static float[] TrainTable(DistributedLoopOptions? options)
        {
            using Embedding table = Initialize(nn.Embedding(1 << 14, 64));
            using var optimizer = optim.SGD(table.parameters(), 10);
            using DistributedLoop? loop = options is null ? null : new DistributedLoop(table, optimizer, null, options);
            foreach (int step in loop?.Steps(2) ?? Enumerable.Range(0, 2))
            {
                Tensor rows = arange(step, step + 7);
                StepAlone(table.call(loop?.Batch(() => rows) ?? rows).square().mean(), optimizer);
            }

            return [.. table.weight!.narrow(0, 0, 9).data<float>()];
        }
    }

    private static DataParallel CreateOverlapping(ProcessGroup group, CompressionOptions? compression = null) =>
        new(group, new() { Overlap = true, BucketBytes = 16, FirstBucketBytes = 16, Compression = compression });

    private static Tensor[] Rows(int first, int count) => [Features.narrow(0, first, count), Labels.narrow(0, first, count)];

    /// <summary>The program, which without options runs without Skein.</summary>
    private static float[] Train(string habit, DistributedLoopOptions? options, Action<DistributedLoop, int, long>? beforeBatch = null)
    {
        using Sequential model = CreateModel(hasBatchNorm: habit == "batch-norm");
        using var optimizer = optim.SGD(model.parameters(), 0.05, momentum: 0.5);
        using DistributedLoop? loop = options is null ? null : new DistributedLoop(model, optimizer, null, options);
        // Without Skein, batch norm cannot train on one sample.
        int batchSize = habit == "batch-norm" ? 11 : BatchSize;
        foreach (int epoch in loop?.Epochs(Epochs) ?? Enumerable.Range(0, Epochs))
        {
            foreach (IList<Tensor> batch in loop?.Batches(CreateLoader(batchSize)) ?? CreateLoader(batchSize))
            {
                Tensor inputs = loop?.Gather(batch[0]) ?? batch[0];
                beforeBatch?.Invoke(loop!, epoch, inputs.shape[0]);
                // The second and the last batch of an epoch complete a step.
                bool isLastOfStep = inputs.shape[0] == 1 || inputs[0].Equals(Features[BatchSize]);
                if (habit == "adversarial") batch[0] = Perturb(model, batch);
                ComputeLoss(habit, model, batch, rows => loop?.Gather(rows, gradient: true) ?? rows).backward();
                if (habit == "accumulate" && !isLastOfStep) continue;
                ChangeGradients(habit, model, batch);
                if (habit == "manual") MoveWeights(model, -0.05);
                else optimizer.step();
                if (habit == "clip") optimizer.zero_grad();
                else model.zero_grad();
            }
        }

        return ValuesOf(model);
    }

    private static Tensor ComputeLoss(string habit, Sequential model, IList<Tensor> batch, Func<Tensor, Tensor> gather)
    {
        switch (habit)
        {
            case "no-modules":
                Parameter[] weights = [.. model.parameters()];
                Tensor hidden = (batch[0].mm(weights[0].t()) + weights[1]).tanh();
                return nn.functional.mse_loss(hidden.mm(weights[2].t()) + weights[3], batch[1]);
            case "dice":
                Tensor outputs = gather(model.call(batch[0])).sigmoid();
                Tensor labels = gather(batch[1]);
                return 1 - (2 * (outputs * labels).sum() / (outputs.sum() + labels.sum()));
            case "penalty":
                Tensor inputs = batch[0].clone().requires_grad_();
                Tensor slopes = autograd.grad([model.call(inputs).sum()], [inputs], create_graph: true, retain_graph: true)[0];
                return Loss(model, batch) + slopes.square().mean();
            default:
                return Loss(model, batch);
        }
    }

    private static void ChangeGradients(string habit, Sequential model, IList<Tensor> batch)
    {
        if (habit == "clip") nn.utils.clip_grad_norm_(model.parameters(), 0.25);
        if (habit == "mask") model.parameters().First().grad!.mul_(model.parameters().First().grad!.gt(0));
        if (habit != "sharpness") return;

        // Sharpness-aware minimization takes the gradient at a point further uphill.
        Tensor[] start = [.. model.parameters().Select(static weights => weights.detach().clone())];
        MoveWeights(model, 0.01);
        model.zero_grad();
        Loss(model, batch).backward();
        using var noGradient = no_grad();
        foreach ((Parameter weights, Tensor value) in model.parameters().Zip(start)) weights.copy_(value);
    }

    private static void MoveWeights(Sequential model, double rate)
    {
        using var noGradient = no_grad();
        foreach (Parameter weights in model.parameters()) weights.add_(weights.grad!, alpha: rate);
    }

    private static Tensor Perturb(Sequential model, IList<Tensor> batch)
    {
        Tensor inputs = batch[0].clone().requires_grad_();
        Loss(model, [inputs, batch[1]]).backward();
        model.zero_grad();
        return inputs.detach() + (0.1 * inputs.grad!.sign());
    }

    private static float[] TrainAdversaries(DistributedLoopOptions? options)
    {
        using Linear generator = Initialize(nn.Linear(1, 4), phase: 5);
        using Sequential critic = CreateModel();
        using var ofGenerator = optim.SGD(generator.parameters(), 0.05, momentum: 0.5);
        using var ofCritic = optim.SGD(critic.parameters(), 0.05, momentum: 0.5);
        using DistributedLoop? loop = options is null ? null : new DistributedLoop(generator, ofGenerator, null, options);
        loop?.Add(critic, ofCritic);
        foreach (IList<Tensor> batch in loop?.Batches(CreateLoader()) ?? CreateLoader())
        {
            Tensor fake = generator.forward(batch[1]);
            ofCritic.zero_grad();
            (-critic.forward(batch[0])).softplus().mean().backward();
            critic.forward(fake.detach()).softplus().mean().backward();
            ofCritic.step();
            StepAlone((-critic.forward(fake)).softplus().mean(), ofGenerator);
        }

        return ValuesOf(generator, critic);
    }
}
