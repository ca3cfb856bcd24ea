using Skein.Collectives;
using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A loop's finished training is saved, and a resume neither spoils its files nor ignores new data.</summary>
[Trait("Tier", "Full")]
public sealed class LoopFinishTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(0, false, false)]
    [InlineData(0, true, false)]
    [InlineData(3, false, false)]
    [InlineData(0, true, true)]
    [InlineData(3, false, true)]
    public async Task The_way_to_a_later_phase_leaves_the_earlier_files_alone(int zero, bool ownBackward, bool isElastic)
    {
        float[] pretrained = TrainAlone(epochs: 2);
        kit.Zero = zero;
        kit.Restarts = isElastic;
        if (isElastic) kit.Elastic = new ElasticSize(2, 2);
        else kit.Checkpoints = kit.SaveEvery(3, resumes: true);

        if (!isElastic) await kit.RunAsync(2, options => TrainPhases(options, ownBackward, dies: true));
        await kit.RunAsync(2, options => TrainPhases(options, ownBackward, isElastic && options.Group is { Rank: 0, Restarts: 0 }));

        AssertClose(pretrained, Read("saved"));
        AssertClose(pretrained, Read("main"));
        AssertClose(TrainAlone(epochs: 5), Read("final"));
        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public async Task An_earlier_phases_missing_file_is_named_and_not_written()
    {
        kit.Checkpoints = kit.SaveEvery(3, resumes: true);
        await kit.RunAsync(1, options => TrainPhases(options, ownBackward: false, dies: true));
        File.Delete(PathOf("saved"));
        await kit.RunAsync(1, options => TrainPhases(options, ownBackward: false, dies: false));

        Assert.False(File.Exists(PathOf("saved")));
        Assert.Contains(PathOf("saved"), Assert.Single(kit.Warnings));
    }

    [Fact]
    public async Task The_checkpoint_of_another_model_is_named_with_the_remedy()
    {
        kit.Checkpoints = kit.SaveEvery(3, resumes: true);
        await kit.RunAsync(1, options => Train(options, "end"));

        var refusal = await Assert.ThrowsAsync<InvalidDataException>(() => kit.RunAsync(1, static options =>
        {
            using Linear model = nn.Linear(4, 1);
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return loop.Epochs(1).Count();
        }));

        Assert.StartsWith($"cannot resume from {PathOf("checkpoints")}: ", refusal.Message);
        Assert.EndsWith("choose another --run-dir", refusal.Message);
    }

    [Fact]
    public async Task A_program_that_never_reaches_its_position_fails()
    {
        kit.Checkpoints = kit.SaveEvery(3, resumes: true);
        await kit.RunAsync(1, options => TrainPhases(options, ownBackward: false, dies: true));

        await Assert.ThrowsAsync<InvalidDataException>(() => kit.RunAsync(1, options => Train(options, "end")));
    }

    [Fact]
    public async Task A_main_rank_that_is_lost_before_an_epochs_file_is_replaced()
    {
        kit.Elastic = new ElasticSize(1, 2);
        await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
                if (options.Group!.Rank == 0) throw new ThreadJob.Death();
                if (loop.IsMain) model.save(PathOf($"epoch-{epoch}"));
            }

            return 0;
        });

        AssertClose(TrainAlone(epochs: 1), Read("epoch-0"));
    }

    [Theory]
    [InlineData("end", 0, false)]
    [InlineData("end", 0, true)]
    [InlineData("end", 3, false)]
    [InlineData("break", 0, true)]
    [InlineData("break", 3, false)]
    [InlineData("gradients", 0, false)]
    [InlineData("gradients", 0, true)]
    public async Task A_failed_save_can_be_repeated_without_training(string ending, int zero, bool ownBackward)
    {
        kit.Zero = zero;
        kit.Checkpoints = new CheckpointOptions(PathOf("checkpoints")) { Resume = true };
        await kit.RunAsync(2, options => Train(options, ending, ownBackward, dies: true));
        int[] batches = await kit.RunAsync(2, options => Train(options, ending, ownBackward));

        Assert.Equal(0, batches[0]);
        AssertClose(TrainAlone(epochs: 3), Read("final"));
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData(0, true, false, 2)]
    [InlineData(0, true, true, 3)]
    [InlineData(0, false, false, 3)]
    [InlineData(0, false, true, 1)]
    [InlineData(2, false, false, 2)]
    [InlineData(3, false, false, 3)]
    [InlineData(3, false, true, 2)]
    public async Task A_resume_keeps_the_gradients_of_a_loop_that_ends_during_accumulation(
        int zero, bool ownBackward, bool hasSecondLoop, int resumedRanks)
    {
        // A pass has four batches, and every third batch takes a step.
        using Sequential plain = CreateModel();
        using var plainOptimizer = optim.SGD(plain.parameters(), 0.05);
        for (int pass = 0; pass < (hasSecondLoop ? 2 : 1); pass++)
        {
            foreach ((int index, IList<Tensor> batch) in CreateLoader().Index())
            {
                Loss(plain, batch).backward();
                if (((4 * pass) + index) % 3 == 2) Update(plainOptimizer);
            }
        }

        Update(plainOptimizer);
        kit.Zero = zero;
        kit.Checkpoints = new CheckpointOptions(PathOf("checkpoints")) { Resume = true };
        await kit.RunAsync(2, options => Accumulate(options, dies: true));
        await kit.RunAsync(resumedRanks, options => Accumulate(options, dies: false));

        AssertClose(ValuesOf(plain), Read("final"));
        Assert.Empty(kit.Warnings);

        int Accumulate(DistributedLoopOptions options, bool dies)
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            RunPass(0);
            if (dies) throw new ThreadJob.Death();
            if (hasSecondLoop) RunPass(1);
            if (ownBackward) Step();
            else foreach (long _ in loop.Steps(1)) Step();
            loop.Save(PathOf("final"));
            return 0;

            void RunPass(int pass)
            {
                foreach ((int index, IList<Tensor> batch) in loop.Batches(CreateLoader()).Index())
                {
                    if (ownBackward) Loss(model, batch).backward();
                    else loop.Backward(Loss(model, batch));
                    if (((4 * pass) + index) % 3 == 2) Step();
                }
            }

            void Step()
            {
                if (ownBackward) Update(optimizer);
                else loop.Step();
            }
        }

        static void Update(optim.Optimizer optimizer)
        {
            optimizer.step();
            optimizer.zero_grad();
        }
    }

    [Fact]
    public async Task A_finished_run_gets_no_batch_if_its_epochs_use_no_results()
    {
        kit.Checkpoints = kit.SaveEvery(100, resumes: true);

        Assert.Equal(12, (await kit.RunAsync(1, options => Count(options, CreateLoader())))[0]);
        Assert.Equal(0, (await kit.RunAsync(1, options => Count(options, CreateLoader())))[0]);
        await Assert.ThrowsAsync<NotSupportedException>(() => kit.RunAsync(1, options => Count(options, CreateOtherLoader(samples: 24))));

        static int Count(DistributedLoopOptions options, IterableDataLoader loader)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            int batches = 0;
            foreach (int epoch in loop.Epochs(3))
            {
                foreach (IList<Tensor> batch in loop.Batches(loader))
                {
                    loop.Step(Loss(model, batch));
                    batches++;
                }
            }

            return batches;
        }
    }

    [Fact]
    public async Task Passes_in_a_plain_for_loop_leave_one_checkpoint()
    {
        kit.Checkpoints = new CheckpointOptions(PathOf("checkpoints"));
        await kit.RunAsync(1, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            for (int epoch = 0; epoch < 3; epoch++)
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch));
            }

            return 0;
        });

        Assert.Equal([12], new CheckpointFolder(kit.Checkpoints.Storage).CompletedSteps());
    }

    [Theory]
    [InlineData("end", null)]
    [InlineData("break", null)]
    [InlineData("end", 10)]
    [InlineData("end", 8)]
    public async Task A_resume_refuses_other_data_and_still_accepts_the_same(string ending, int? lastStep)
    {
        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(2, options => Train(options, ending, lastStep: lastStep));
        File.Delete(PathOf("final"));

        string[] errors = await kit.RunAsync(2, options =>
            Assert.Throws<NotSupportedException>(() => Train(options, ending, loader: CreateOtherLoader(samples: 24))).Message);
        Assert.All(errors, static error => Assert.Contains("the data", error));
        Assert.False(File.Exists(PathOf("final")));

        await kit.RunAsync(2, options => Train(options, ending));
        AssertClose(TrainAlone(epochs: 3), Read("final"));
    }

    [Theory]
    [InlineData("loader")]
    [InlineData("sequence")]
    [InlineData("draws")]
    public async Task A_finished_run_refuses_other_values_of_the_same_size_but_not_their_rounding(string source)
    {
        kit.Checkpoints = kit.SaveEvery(100, resumes: true);
        float[][] trained = await kit.RunAsync(1, options => Fit(options, Labels));

        await Assert.ThrowsAsync<NotSupportedException>(() => kit.RunAsync(1, options => Fit(options, 2 * Labels)));
        Assert.Equal(trained, await kit.RunAsync(1, options => Fit(options, Labels * (1 + 1e-7))));

        float[] Fit(DistributedLoopOptions options, Tensor labels)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.01), null, options);
            IterableDataLoader loader = utils.data.DataLoader(utils.data.TensorDataset(Features, labels), BatchSize);
            IList<Tensor>[] sequence = [new[] { Features, labels }];
            foreach (int _ in source == "draws" ? loop.Steps(3) : loop.Epochs(3))
            {
                if (source == "draws") loop.Step(Loss(model, loop.Batch(() => new[] { Features, labels }, dimension: 0)));
                if (source == "draws") continue;
                foreach (IList<Tensor> batch in source == "loader" ? loop.Batches(loader) : loop.Batches(sequence, dimension: 0))
                {
                    loop.Step(Loss(model, batch));
                }
            }

            return ValuesOf(model);
        }
    }

    [Fact]
    public async Task A_named_checkpoint_continues_on_other_data()
    {
        kit.Checkpoints = kit.SaveEvery(2);
        await kit.RunAsync(1, options => Train(options, "end", lastStep: 10));
        kit.Checkpoints = new CheckpointOptions(PathOf("next")) { ResumeFrom = new CheckpointSource(PathOf("checkpoints")) };
        await kit.RunAsync(1, options => Train(options, "end", loader: CreateOtherLoader(samples: 24)));

        Assert.True(File.Exists(PathOf("final")));
        Assert.Contains("the data", Assert.Single(kit.Warnings));
    }

    [Fact]
    public async Task A_finished_run_resumes_although_its_data_changed_in_every_epoch()
    {
        kit.Checkpoints = kit.SaveEvery(100, resumes: true);
        float[][] trained = await kit.RunAsync(1, Shuffle);

        Assert.Equal(trained, await kit.RunAsync(1, Shuffle));
        Assert.Empty(kit.Warnings);

        static float[] Shuffle(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            (Tensor, Tensor)[] batches = [.. Features.split(5).Zip(Labels.split(5))];
            foreach (int epoch in loop.Epochs(3))
            {
                foreach ((Tensor x, Tensor y) in loop.Batches(batches.Skip(epoch), dimension: 0)) loop.Step(Loss(model, [x, y]));
            }

            return ValuesOf(model);
        }
    }

    [Fact]
    public async Task A_resume_refuses_another_scheduler()
    {
        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(1, options => Train(options, "end", lastStep: 10));

        var error = await Assert.ThrowsAsync<NotSupportedException>(() => kit.RunAsync(1, static options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, optim.lr_scheduler.StepLR(optimizer, 1), options);
            return loop.Epochs(3).Count();
        }));

        Assert.Contains("other schedulers", error.Message);
    }

    [Fact]
    public async Task A_break_during_a_recovery_does_not_end_the_training_early()
    {
        kit.Elastic = new ElasticSize(1, 2);
        kit.Checkpoints = new CheckpointOptions(PathOf("checkpoints")) { Resume = true };
        await Assert.ThrowsAsync<InvalidOperationException>(
            () => kit.RunAsync(2, options => Stop(options, dies: options.Group!.Rank == 1)));
        kit.Elastic = null;
        await kit.RunAsync(1, options => Stop(options, dies: false));

        using Sequential plain = CreateModel();
        using var optimizer = optim.SGD(plain.parameters(), 0.05);
        for (int step = 0; step < 4; step++) StepAlone(Loss(plain, [Features, Labels]), optimizer);
        AssertClose(ValuesOf(plain), Read("final"));

        int Stop(DistributedLoopOptions options, bool dies)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int step in loop.Steps(10))
            {
                (Tensor x, Tensor y) = loop.Batch(static () => (Features, Labels), dimension: 0);
                if (dies && step == 3) throw new ThreadJob.Death();
                loop.Step(Loss(model, [x, y]));
                if (step == 3) break;
            }

            loop.Save(PathOf("final"));
            return 0;
        }
    }

    private static IterableDataLoader CreateOtherLoader(int samples) =>
        utils.data.DataLoader(utils.data.TensorDataset(Features[..samples], -Labels[..samples]), BatchSize);

    private static float[] TrainAlone(int epochs)
    {
        using Sequential model = CreateModel();
        using var optimizer = optim.SGD(model.parameters(), 0.05);
        for (int epoch = 0; epoch < epochs; epoch++)
        {
            foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(model, batch), optimizer);
        }

        return ValuesOf(model);
    }

    private static float Step(DistributedLoop loop, Tensor loss, optim.Optimizer optimizer, bool ownBackward) =>
        ownBackward ? StepAlone(loss, optimizer) : loop.Step(loss);

    private string PathOf(string name) => Path.Combine(kit.Folder, name);

    private float[] Read(string name) => ValuesOf(CreateModel().load(PathOf(name)));

    /// <summary>Trains two epochs, saves in two ways, and trains three more.</summary>
    private int TrainPhases(DistributedLoopOptions options, bool ownBackward, bool dies)
    {
        using Sequential model = CreateModel();
        using var optimizer = optim.SGD(model.parameters(), 0.05);
        using var loop = new DistributedLoop(model, optimizer, null, options);
        foreach (int epoch in loop.Epochs(2))
        {
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) Step(loop, Loss(model, batch), optimizer, ownBackward);
        }

        loop.Save(PathOf("saved"));
        if (loop.IsMain) model.save(PathOf("main"));
        foreach (int epoch in loop.Epochs(3))
        {
            if (dies && epoch == 2) throw new ThreadJob.Death();
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) Step(loop, Loss(model, batch), optimizer, ownBackward);
        }

        loop.Save(PathOf("final"));
        return 0;
    }

    /// <summary>Trains three epochs, and saves. Returns the number of batches in which this rank was the main one.</summary>
    private int Train(
        DistributedLoopOptions options, string ending, bool ownBackward = false, bool dies = false, int? lastStep = null,
        IterableDataLoader? loader = null)
    {
        using Sequential model = CreateModel();
        using var optimizer = optim.SGD(model.parameters(), 0.05);
        using var loop = new DistributedLoop(model, optimizer, null, options);
        List<float> reported = [];
        foreach (int epoch in loop.Epochs(ending == "break" ? 10 : 3))
        {
            List<float> losses = [];
            foreach ((int index, IList<Tensor> batch) in loop.Batches(loader ?? CreateLoader()).Index())
            {
                if ((4 * epoch) + index == lastStep) throw new ThreadJob.Death();
                losses.Add(Step(loop, Loss(model, batch), optimizer, ownBackward));
                if (loop.IsMain) reported.Add(losses[^1]);
            }

            Assert.NotEmpty(losses);
            if (epoch < 2) continue;
            if (ending == "break") break;
            if (ending != "gradients") continue;
            Tensor leftover = Loss(model, loop.Batch(static () => new[] { Features, Labels }, dimension: 0));
            if (ownBackward) leftover.backward();
            else loop.Backward(leftover);
        }

        if (dies) throw new ThreadJob.Death();
        loop.Save(PathOf("final"));
        return reported.Count;
    }
}
