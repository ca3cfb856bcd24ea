using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A <see cref="DistributedLoop"/> names the habits that are right in one process, and would be wrong on many.</summary>
public sealed class LoopMistakeTests : IDisposable
{
    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData("unsplit", "each rank trains on a whole batch")]
    [InlineData("uncombined", "has not combined their results")]
    [InlineData("local-break", "only rank 1 left a loop")]
    public async Task A_habit_that_changes_the_result_gets_one_warning_and_the_replicas_stay_equal(string habit, string warning)
    {
        float[][] values = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            var scheduler = optim.lr_scheduler.ExponentialLR(optimizer, 0.5);
            using var loop = new DistributedLoop(model, optimizer, scheduler, options);
            var loader = CreateLoader(7);
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (IList<Tensor> batch in habit == "unsplit" ? loader : loop.Batches(loader))
                {
                    loop.Step(Loss(model, batch));
                }

                if (habit == "uncombined") _ = loop.Batches(loader).Count();
                scheduler.step();
                if (habit == "local-break" && loop.Rank == 1) break;
            }

            return ValuesOf(model);
        });

        Assert.Contains(warning, Assert.Single(kit.Warnings));
        Assert.Equal(values[0], values[1]);
    }

    [Theory]
    [InlineData("other-batches", 0, "the ranks have different batches")]
    [InlineData("other-batch-size", 0, "the ranks' loaders differ")]
    [InlineData("main-loop", 0, "not only if IsMain")]
    [InlineData("zipped", 0, "loop.Batches(first.Zip(second))")]
    [InlineData("local-weights", 0, "trained with different weights")]
    [InlineData("skipped", 3, "call Step with weight: 0")]
    public async Task A_loop_that_cannot_be_right_fails_on_every_rank_with_the_remedy(string habit, int zero, string remedy)
    {
        kit.Zero = zero;
        string[] errors = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return Assert.ThrowsAny<SystemException>(() =>
            {
                foreach (int epoch in loop.Epochs(2))
                {
                    if (habit == "other-batches") loop.Batch(() => Features + loop.Rank);
                    if (habit == "main-loop" && loop.IsMain) _ = loop.Batches(CreateLoader()).Count();
                    if (habit == "zipped") _ = loop.Batches(CreateLoader()).Zip(loop.Batches(CreateLoader())).Count();
                    foreach (IList<Tensor> batch in loop.Batches(CreateLoader(habit == "other-batch-size" ? 4 + loop.Rank : 4)))
                    {
                        Tensor loss = Loss(model, batch);
                        if (habit != "skipped" || loop.IsMain) loop.Step(loss);
                        if (habit == "local-weights" && loop.IsMain) Initialize(model, phase: 5);
                    }
                }
            }).Message;
        });

        Assert.All(errors, error => Assert.Contains(remedy, error));
    }

    [Theory]
    [InlineData("batches", "draws the run's first batches again")]
    [InlineData("rate", "the checkpoint's continues")]
    [InlineData("step", null)]
    public async Task A_resume_names_the_state_that_has_started_again(string state, string? warning)
    {
        kit.Checkpoints = kit.SaveEvery(3, resumes: true);
        await kit.RunAsync(1, options => Train(options, steps: 3));
        Assert.Empty(kit.Warnings);
        await kit.RunAsync(1, options => Train(options, steps: 5));

        Assert.Equal(warning is null ? 0 : 1, kit.Warnings.Length);
        Assert.All(kit.Warnings, line => Assert.Contains(warning!, line));

        int Train(DistributedLoopOptions options, int steps)
        {
            using Sequential model = CreateModel();
            using var optimizer = optim.SGD(model.parameters(), state == "rate" ? 0.01 * steps : 0.05);
            var scheduler = optim.lr_scheduler.ExponentialLR(optimizer, 0.5);
            using var loop = new DistributedLoop(model, optimizer, state == "rate" ? scheduler : null, options);
            // The review of the program cannot see the state of an enumerator.
            using IEnumerator<int> counter = Enumerable.Range(0, steps).GetEnumerator();
            foreach (int step in loop.Steps(steps))
            {
                counter.MoveNext();
                if (state == "step") optimizer.ParamGroups.First().LearningRate = 0.1 / (1 + step);
                int first = state == "batches" ? counter.Current : step;
                loop.Step(model.call(loop.Batch(() => Features[first..(first + 4)])).mean());
                if (state == "rate") scheduler.step();
            }

            return 0;
        }
    }

    [Fact]
    public async Task A_resume_restores_a_registered_counter()
    {
        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(1, options => Train(options, epochs: 1));
        int[] counted = await kit.RunAsync(1, options => Train(options, epochs: 2));

        Assert.Equal([8], counted);

        static int Train(DistributedLoopOptions options, int epochs)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            int steps = 0;
            loop.ExtraState.Register(() => steps);
            foreach (int epoch in loop.Epochs(epochs))
            {
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                {
                    loop.Step(Loss(model, batch));
                    steps++;
                }
            }

            return steps;
        }
    }

    [Fact]
    public async Task A_resume_refuses_a_reader_that_has_another_order()
    {
        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(1, options => Train(options, Features.split(5)[..3]));
        var error = await Assert.ThrowsAsync<NotSupportedException>(
            () => kit.RunAsync(1, options => Train(options, Features.flip(0).split(5))));

        Assert.Contains("differs from that of the pass", error.Message);

        static int Train(DistributedLoopOptions options, Tensor[] batches)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (Tensor batch in loop.Batches(batches)) loop.Step(model.call(batch).mean());
            return 0;
        }
    }

    [Theory]
    [InlineData(false, 1)]
    [InlineData(true, 0)]
    public async Task Steps_between_which_no_checkpoint_can_be_saved_are_named(bool countsWithLoop, int warnings)
    {
        kit.Checkpoints = kit.SaveEvery(2, resumes: false);
        await kit.RunAsync(1, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int epoch in loop.Epochs(2))
            {
                IEnumerable<int> steps = countsWithLoop ? loop.Steps(3) : Enumerable.Range(0, 3);
                foreach (int step in steps) loop.Step(model.call(loop.Batch(() => Features[step..(step + 4)])).mean());
            }

            return 0;
        });

        Assert.Equal(warnings, kit.Warnings.Length);
        Assert.All(kit.Warnings, line => Assert.Contains("only between epochs", line));
    }

    [Theory]
    [InlineData(4, null, 1)]
    [InlineData(4, 0, 0)]
    [InlineData(1, null, 0)]
    public async Task A_batch_that_may_have_its_samples_in_dimension_1_gets_one_note(int targets, int? dimension, int notes)
    {
        await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            (Tensor, Tensor)[] batches = [(Features[..6], zeros(6, targets))];
            foreach (int epoch in loop.Epochs(2))
            {
                foreach ((Tensor x, Tensor y) in loop.Batches(batches, dimension)) loop.Step((model.call(x) - y).mean());
            }

            return 0;
        });

        Assert.Equal(notes, kit.Lines.Count(static line => line.Contains("[6, 4] is split as 6 samples", StringComparison.Ordinal)));
    }

    [Fact]
    public async Task Data_that_differs_only_by_rounding_is_no_mistake()
    {
        await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            Tensor labels = Labels * (1 + (3e-7 * loop.Rank)) + (1e-7 * loop.Rank);
            var loader = utils.data.DataLoader(utils.data.TensorDataset(Features, labels), 5);
            foreach (IList<Tensor> batch in loop.Batches(loader)) loop.Step(Loss(model, batch));
            foreach ((Tensor x, Tensor y) in loop.Batches(Features.split(5).Zip(labels.split(5)))) loop.Step(Loss(model, [x, y]));
            return 0;
        });

        Assert.Empty(kit.Warnings);
    }

    [Fact]
    public void A_strategy_whose_ranks_have_different_weights_is_refused_by_name()
    {
        using Sequential model = CreateModel();
        var options = new DistributedLoopOptions { Strategy = static group => new Gossip(group) };
        using var optimizer = optim.SGD(model.parameters(), 0.1);

        var error = Assert.Throws<NotSupportedException>(() => new DistributedLoop(model, optimizer, null, options));

        Assert.StartsWith("Gossip cannot serve a DistributedLoop", error.Message);
    }
}
