using Skein.Collectives;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;
using static TorchSharp.torch.optim.lr_scheduler;

namespace Skein.Training.Tests;

/// <summary>A <see cref="DistributedLoop"/> that resumes, or loses a rank, ends like one that was never disturbed.</summary>
public sealed class LoopRestoreTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(0, "step")]
    [InlineData(0, "metric")]
    [InlineData(3, "step")]
    [Trait("Tier", "Full")]
    public async Task A_resume_ends_with_the_same_bits(int zero, string place)
    {
        kit.Zero = zero;
        float[] expected = await TrainAsync(2, static (_, _) => false);

        kit.Checkpoints = kit.SaveEvery(3);
        await TrainAsync(2, (_, at) => at == place);
        kit.Checkpoints = kit.SaveEvery(3, resumes: true);

        Assert.Equal(expected, await TrainAsync(2, static (_, _) => false));
        Assert.Contains(kit.Lines, static line => line.Contains("step 9", StringComparison.Ordinal) || line.Contains("step-000000009"));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_sharded_run_resumes_in_one_process_and_a_finished_one_trains_no_further()
    {
        float[] expected = await TrainAsync(1, static (_, _) => false);

        (kit.Zero, kit.Checkpoints) = (2, kit.SaveEvery(5));
        await TrainAsync(3, static (_, at) => at == "step");
        (kit.Zero, kit.Checkpoints) = (0, kit.SaveEvery(5, resumes: true));
        float[] resumed = await TrainAsync(1, static (_, _) => false);

        AssertClose(expected, resumed);
        Assert.Equal(resumed, await TrainAsync(1, static (_, at) => at != "save"));
    }

    [Theory]
    [InlineData(0, "prologue", 1, false)]
    [InlineData(0, "forward", 0, false)]
    [InlineData(0, "step", 1, true)]
    [InlineData(0, "evaluation", 0, true)]
    [InlineData(0, "metric", 1, false)]
    [InlineData(0, "save", 0, false)]
    [InlineData(2, "step", 0, true)]
    [InlineData(3, "forward", 1, false)]
    [InlineData(3, "evaluation", 1, true)]
    [InlineData(3, "prologue", 0, true)]
    [Trait("Tier", "Full")]
    public async Task An_elastic_job_that_loses_a_rank_anywhere_ends_like_one_process(int zero, string place, int victim, bool restarts)
    {
        float[] expected = await TrainAsync(1, static (_, _) => false);

        (kit.Zero, kit.Restarts, kit.Elastic) = (zero, restarts, new ElasticSize(restarts ? 3 : 2, 3));
        float[] survived = await TrainAsync(3, (own, at) => at == place && own is { Restarts: 0 } && own.Rank == victim);

        AssertClose(expected, survived);
        Assert.Contains(kit.Lines, static line => line.StartsWith("elastic: training continues", StringComparison.Ordinal));
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Tier", "Full")]
    public async Task An_elastic_job_that_loses_every_rank_takes_its_checkpoint_or_says_that_it_starts_again(bool saves)
    {
        float[] expected = await TrainAsync(1, static (_, _) => false);

        (kit.Restarts, kit.Elastic, kit.Checkpoints) = (true, new ElasticSize(2, 2), saves ? kit.SaveEvery(3) : null);
        AssertClose(expected, await TrainAsync(2, static (own, at) => at == "step" && own.Restarts == 0));

        Assert.Equal(saves ? 0 : 1, kit.Warnings.Count(static line => line.Contains("from step 0", StringComparison.Ordinal)));
    }

    [Theory]
    [InlineData(0, false)]
    [InlineData(0, true)]
    [InlineData(2, false)]
    [InlineData(3, true)]
    [Trait("Tier", "Full")]
    public async Task A_GAN_matches_one_process_across_a_death_between_its_two_steps(int zero, bool isElastic)
    {
        using Sequential generator = CreateGenerator(), critic = CreateModel();
        using var ofGenerator = optim.Adam(generator.parameters(), 0.01);
        using var ofCritic = optim.Adam(critic.parameters(), 0.02);
        for (int step = 0; step < 6; step++)
        {
            Tensor real = Features[step..(step + 7)], fake = generator.call(real.flip(1));
            StepAlone(CriticLoss(critic, real, fake), ofCritic);
            StepAlone(-critic.call(fake).sigmoid().mean(), ofGenerator);
        }

        (kit.Zero, kit.Restarts) = (zero, isElastic);
        if (isElastic) kit.Elastic = new ElasticSize(2, 2);
        else kit.Checkpoints = kit.SaveEvery(2);
        if (!isElastic) await kit.RunAsync(2, options => TrainGan(options, dies: true));
        if (!isElastic) kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(2, options => TrainGan(options, dies: isElastic && options.Group is { Rank: 1, Restarts: 0 }));

        nn.Module[] loaded = [CreateGenerator().load(Path.Combine(kit.Folder, "g")), CreateModel().load(Path.Combine(kit.Folder, "d"))];
        AssertClose(ValuesOf(generator, critic), ValuesOf(loaded));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Random_batches_noise_and_chained_schedulers_resume_with_the_same_bits()
    {
        float[] expected = (await kit.RunAsync(1, options => Train(options, steps: 9)))[0];

        kit.Checkpoints = kit.SaveEvery(4);
        await kit.RunAsync(1, options => Train(options, steps: 5));
        kit.Checkpoints = kit.SaveEvery(4, resumes: true);

        Assert.Equal(expected, (await kit.RunAsync(1, options => Train(options, steps: 9)))[0]);
        Assert.Empty(kit.Warnings);

        static float[] Train(DistributedLoopOptions options, int steps)
        {
            random.manual_seed(3);
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05, momentum: 0.9);
            LRScheduler scheduler = SequentialLR(optimizer, [LinearLR(optimizer, 0.1, 1, 3), CosineAnnealingLR(optimizer, 6)], [3]);
            using var generator = new Generator(7);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            loop.ExtraState.Register("noise", generator);
            foreach (int step in loop.Steps(steps))
            {
                Tensor rows = loop.Batch(static () => randint(Samples, [6]));
                Tensor noisy = nn.functional.dropout(Features[rows], 0.2) + randn([6, 4], generator: generator);
                loop.Step(Loss(model, [noisy, Labels[rows]]));
                scheduler.step();
            }

            return ValuesOf(model);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_resume_skips_the_passes_that_a_plain_for_loop_has_trained()
    {
        float[] expected = (await kit.RunAsync(1, options => Train(options, dies: false)))[0];

        kit.Checkpoints = kit.SaveEvery(3);
        await kit.RunAsync(1, options => Train(options, dies: true));
        kit.Checkpoints = kit.SaveEvery(3, resumes: true);

        Assert.Equal(expected, (await kit.RunAsync(1, options => Train(options, dies: false)))[0]);
        Assert.Single(kit.Lines, static line => line.Contains("loop.Epochs(n)", StringComparison.Ordinal));

        static float[] Train(DistributedLoopOptions options, bool dies)
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.Adam(model.parameters(), 0.05);
            LRScheduler scheduler = ExponentialLR(optimizer, 0.5);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            (Tensor, Tensor)[] batches = [.. Features.split(7).Zip(Labels.split(7))];
            for (int epoch = 0; epoch < 3; epoch++)
            {
                foreach ((int index, (Tensor x, Tensor y)) in loop.Batches(batches).Index())
                {
                    if (dies && (epoch, index) == (1, 3)) throw new ThreadJob.Death();
                    loop.Step(Loss(model, [x, y]));
                }

                scheduler.step();
            }

            return ValuesOf(model);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_survivor_reads_a_batch_again_that_its_program_has_disposed()
    {
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        foreach (IList<Tensor> batch in ReadBatches()) StepAlone(Loss(plain, batch), plainOptimizer);

        kit.Elastic = new ElasticSize(1, 2);
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            using var scope = NewDisposeScope();
            // A loop's first batch always has a recovery point, so the survivor returns to the very batch that it holds.
            foreach (IList<Tensor> batch in loop.Batches(ReadBatches()))
            {
                if (options.Group!.Rank == 1) throw new ThreadJob.Death();
                loop.Step(Loss(model, batch));
                scope.DisposeEverything();
            }

            return ValuesOf(model);
        });

        AssertClose(ValuesOf(plain), values[0]);

        static IEnumerable<Tensor[]> ReadBatches() =>
            Enumerable.Range(0, 3).Select(static first => new[] { Features[first..(first + 6)], Labels[first..(first + 6)] });
    }

    private static Sequential CreateGenerator() => Initialize(nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, 4)), phase: 20);

    private static Tensor CriticLoss(Sequential critic, Tensor real, Tensor fake) =>
        critic.call(fake.detach()).sigmoid().mean() - critic.call(real).sigmoid().mean();

    private int TrainGan(DistributedLoopOptions options, bool dies)
    {
        using Sequential generator = CreateGenerator(), critic = CreateModel();
        using var ofGenerator = optim.Adam(generator.parameters(), 0.01);
        using var ofCritic = optim.Adam(critic.parameters(), 0.02);
        using var loop = new DistributedLoop(generator, ofGenerator, null, options);
        loop.Add(critic, ofCritic);
        foreach (int step in loop.Steps(6))
        {
            using var scope = NewDisposeScope();
            Tensor real = loop.Batch(() => Features[step..(step + 7)]), fake = generator.call(real.flip(1));
            loop.Step(CriticLoss(critic, real, fake), optimizer: ofCritic);
            if (dies && step == 3) throw new ThreadJob.Death();
            loop.Step(-critic.call(fake).sigmoid().mean(), optimizer: ofGenerator);
        }

        loop.Save(Path.Combine(kit.Folder, "g"));
        loop.Save(Path.Combine(kit.Folder, "d"), critic);
        return 0;
    }

    /// <summary>Trains with batch norm, a plateau scheduler and registered state, and may die at a place in the third epoch.</summary>
    /// <returns>The model's values, the learning rate and the registered sum of the validation losses.</returns>
    private async Task<float[]> TrainAsync(int ranks, Func<ProcessGroupOptions, string, bool> dies)
    {
        float[][] results = await kit.RunAsync(ranks, options =>
        {
            using Sequential model = CreateModel(hasBatchNorm: true);
            using var optimizer = optim.SGD(model.parameters(), 0.02, momentum: 0.5);
            LRScheduler scheduler = ReduceLROnPlateau(optimizer, factor: 0.5, patience: 1, threshold: 0.9);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            float[] history = [0];
            int epochs = 0;
            loop.ExtraState.Register(() => history, () => epochs);
            IterableDataLoader training = CreateLoader(7, seed: 1), validation = CreateLoader(13);
            foreach (int epoch in loop.Epochs(4))
            {
                using var scope = NewDisposeScope();
                MayDie("prologue", epoch == 2);
                model.train();
                foreach ((int index, IList<Tensor> batch) in loop.Batches(training).Index())
                {
                    MayDie("forward", (epoch, index) == (2, 2));
                    Tensor loss = Loss(model, batch);
                    MayDie("step", (epoch, index) == (2, 2));
                    loop.Step(loss);
                }

                model.eval();
                double sum = 0, count = 0;
                foreach ((int index, IList<Tensor> batch) in loop.Batches(validation).Index())
                {
                    MayDie("evaluation", (epoch, index) == (2, 1));
                    using var noGradient = no_grad();
                    sum += Loss(model, batch).ToDouble() * batch[0].shape[0];
                    count += batch[0].shape[0];
                }

                MayDie("metric", epoch == 2);
                double mean = loop.Mean(sum / count);
                history[0] += (float)mean * ++epochs;
                scheduler.step(mean);
            }

            MayDie("save", isThere: true);
            float[] values = kit.SaveValues(loop, CreateModel(hasBatchNorm: true));
            return loop.IsMain ? [.. values, (float)optimizer.ParamGroups.First().LearningRate, history[0]] : values;

            void MayDie(string place, bool isThere)
            {
                if (isThere && dies(options.Group!, place)) throw new ThreadJob.Death();
            }
        });
        return [.. results.SelectMany(static values => values)];
    }
}
