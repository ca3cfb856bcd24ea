using System.ComponentModel;
using System.Reflection;
using Skein.Training.CustomLoops;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A <see cref="DistributedLoop"/> refuses a program whose code shows a mistake, and no other.</summary>
public sealed class ProgramReviewTests : IDisposable
{
    private readonly LoopKit kit = new();

    public static TheoryData<string> RightNames => ListNames(typeof(RightPrograms));

    public static TheoryData<string> WrongNames => ListNames(typeof(WrongPrograms));

    public static TheoryData<string> WrongRankNames => ListNames(typeof(WrongRankPrograms));

    public void Dispose() => kit.Dispose();

    [Theory]
    [MemberData(nameof(RightNames))]
    public void A_right_program_is_accepted(string name) =>
        Assert.Empty(FindMistakes(typeof(RightPrograms).GetMethod(name)!, isRestorable: true, isDistributed: true));

    [Theory]
    [MemberData(nameof(WrongNames))]
    public void A_wrong_program_is_refused_with_its_one_mistake_and_the_line(string name)
    {
        MethodInfo program = typeof(WrongPrograms).GetMethod(name)!;

        string mistake = Assert.Single(FindMistakes(program, isRestorable: true, isDistributed: true));

        Assert.Contains(program.GetCustomAttribute<DescriptionAttribute>()!.Description, mistake);
        Assert.Matches(@"(WrongPrograms|ProgramParts)\.cs:\d+", mistake);
    }

    [Theory]
    [MemberData(nameof(WrongNames))]
    public void A_single_rank_without_checkpoints_refuses_only_a_misuse_of_Step(string name)
    {
        MethodInfo program = typeof(WrongPrograms).GetMethod(name)!;

        string[] mistakes = FindMistakes(program, isRestorable: false, isDistributed: false);

        Assert.Equal(name.StartsWith("Shortcut_", StringComparison.Ordinal) ? 1 : 0, mistakes.Length);
    }

    [Theory]
    [MemberData(nameof(WrongRankNames))]
    public void A_program_that_is_right_alone_is_refused_only_on_several_ranks(string name)
    {
        MethodInfo program = typeof(WrongRankPrograms).GetMethod(name)!;

        string mistake = Assert.Single(FindMistakes(program, isRestorable: false, isDistributed: true));

        Assert.Contains(program.GetCustomAttribute<DescriptionAttribute>()!.Description, mistake);
        Assert.Matches(@"(WrongRankPrograms|ProgramParts)\.cs:\d+", mistake);
        Assert.Empty(FindMistakes(program, isRestorable: false, isDistributed: false));
    }

    [Fact]
    public void The_first_rows_of_a_batch_in_a_file_are_counted()
    {
        ProgramFindings found = ProgramReview.Read([((Action)Train).Method], [], isRestorable: false, isDistributed: true);

        Assert.Empty(found.Mistakes);
        Assert.Equal([2, 3, 4, 5, 6, 7], found.WrittenRows.Values.Select(static rows => rows.Count).Order());

        static void Train()
        {
            var (model, _, loop) = ProgramParts.SetUp();
            Tensor[] batches = randn(32, 4).split(8);
            foreach (Tensor batch in loop.Batches(batches)) Step(batch)[..2].Save(Stream.Null);
            foreach (Tensor batch in loop.Batches(batches)) Step(batch)[0..3].Save(Stream.Null);
            foreach (Tensor batch in loop.Batches(batches)) Step(batch)[TensorIndex.Slice(stop: 4)].Save(Stream.Null);
            foreach (Tensor batch in loop.Batches(batches)) Step(batch).narrow(0, 0, 5).Save(Stream.Null);
            foreach (Tensor batch in loop.Batches(batches)) Step(batch).slice(0, 0, Math.Min(batch.size(0), 6), 1).Save(Stream.Null);
            foreach (Tensor batch in loop.Batches(batches)) Step(batch).index(TensorIndex.Slice(0, 7)).Save(Stream.Null);
            foreach (Tensor batch in loop.Batches(batches)) Step(batch)[.., ..8].Save(Stream.Null);
            foreach (Tensor batch in loop.Batches(batches)) Step(batch).narrow(1, 0, 9).Save(Stream.Null);

            Tensor Step(Tensor batch)
            {
                loop.Step(model.call(batch).mean());
                return batch;
            }
        }
    }

    [Fact]
    public async Task The_first_rows_of_a_batch_in_a_file_are_refused_only_if_the_main_rank_lacks_some()
    {
        string[] messages = await kit.RunAsync(3, static options => Assert.Throws<NotSupportedException>(() => Train(options)).Message);
        float[][] rows = await kit.RunAsync(2, Train);

        Assert.All(messages, static message => Assert.Contains("first 4 rows of a batch, but the main rank has only 3 of its 8", message));
        Assert.Equal([0, 1, 2, 3], rows[0]);

        static float[] Train(DistributedLoopOptions options)
        {
            using Linear model = nn.Linear(1, 1);
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            using var file = new MemoryStream();
            foreach (Tensor batch in loop.Batches([arange(8f).reshape(8, 1)]))
            {
                loop.Step(model.call(batch).mean());
                batch[..4].Save(file);
            }

            using var saved = new MemoryStream(file.ToArray());
            return [.. Tensor.Load(saved).data<float>()];
        }
    }

    [Fact]
    public void A_history_is_named_if_more_than_its_latest_entry_is_shown()
    {
        ProgramFindings found = ProgramReview.Read([((Action)Train).Method], [], isRestorable: true, isDistributed: true);

        Assert.Equal(["counted", "first", "plotted"], found.PrintedSums.Select(static sum => sum.Name).Order());

        static void Train()
        {
            var (model, _, loop) = ProgramParts.SetUp();
            List<double> counted = [], first = [], plotted = [], latest = [];
            foreach (int epoch in loop.Epochs(10))
            {
                double loss = loop.Step(ProgramParts.Loss(model));
                counted.Add(loss);
                first.Add(loss);
                plotted.Add(loss);
                latest.Add(loss);
            }

            Console.WriteLine($"{counted.Count} {first[0]} {latest[^1]}");
            Assert.NotEmpty(plotted);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Steps_on_a_loader_that_is_not_split_are_refused()
    {
        (string Message, float[] Values)[] results = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using SGD optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            return (Assert.Throws<NotSupportedException>(() => Train(loop, model, optimizer)).Message, ValuesOf(model));
        });

        Assert.All(results, static result => Assert.Contains("loop.Batches(loader)", result.Message));
        Assert.All(results, static result => Assert.Equal(ValuesOf(CreateModel()), result.Values));

        static void Train(DistributedLoop loop, Sequential model, SGD optimizer)
        {
            foreach (int epoch in loop.Epochs(2))
            {
                foreach (IList<Tensor> batch in CreateLoader()) StepAlone(Loss(model, batch), optimizer);
            }
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_printed_sum_trains_and_is_named_on_several_ranks_and_after_a_resume()
    {
        kit.Checkpoints = kit.SaveEvery(2);
        await kit.RunAsync(2, options => Assert.Throws<TimeoutException>(() => Train(options, stopsAt: 3)));
        string ofRanks = Assert.Single(kit.Lines, static line => line.Contains("'running'", StringComparison.Ordinal));

        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        int[] steps = await kit.RunAsync(1, options => Train(options, stopsAt: -1));

        Assert.Contains("running += loop.Mean(value);", ofRanks);
        Assert.Contains(kit.Lines, static line => line.Contains("loop.ExtraState.Register(() => running);", StringComparison.Ordinal));
        Assert.Contains(kit.Lines, static line => line.Contains("count the batches yourself", StringComparison.Ordinal));
        Assert.Equal([2], steps);

        static int Train(DistributedLoopOptions options, int stopsAt)
        {
            using Sequential model = CreateModel();
            using SGD optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            double running = 0;
            int steps = 0;
            foreach ((int index, IList<Tensor> batch) in loop.Batches(CreateLoader()).Index())
            {
                TextWriter.Null.WriteLine(index);
                running += StepAlone(Loss(model, batch), optimizer);
                if (++steps == stopsAt) throw new TimeoutException();
            }

            TextWriter.Null.WriteLine(running);
            return steps;
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_decision_by_a_mean_over_a_pass_that_counts_a_dummy_is_refused()
    {
        string[] messages = await kit.RunAsync(2, static options => Assert.Throws<InvalidOperationException>(() => Train(options)).Message);

        Assert.All(messages, static message => Assert.Contains("total += loop.Mean(value)", message));

        static void Train(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using SGD optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            foreach (int epoch in loop.Epochs(2))
            {
                double sum = 0;
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) sum += StepAlone(Loss(model, batch), optimizer);
                if (loop.Mean(sum) < 0.01) break;
            }
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_count_over_an_evaluation_that_combines_each_batchs_loss_is_refused_if_it_has_a_dummy()
    {
        string[] messages = await kit.RunAsync(2, static options => Assert.Throws<InvalidOperationException>(() => Score(options)).Message);

        Assert.All(messages, static message => Assert.Contains("total += loop.Sum(value)", message));

        static void Score(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            foreach (int epoch in loop.Epochs(1))
            {
                double loss = 0, count = 0;
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                {
                    loss += loop.Mean(Loss(model, batch).item<float>());
                    count += batch[0].shape[0];
                }

                TextWriter.Null.WriteLine(loss / loop.Sum(count));
            }
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_decision_by_a_training_sum_that_counts_a_dummy_is_refused()
    {
        string[] messages = await kit.RunAsync(2, static options => Assert.Throws<InvalidOperationException>(() => Train(options)).Message);

        Assert.All(messages, static message => Assert.Contains("total += loop.Sum(value)", message));

        // The last batch has one sample.
        static void Train(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using SGD optimizer = optim.SGD(model.parameters(), 0.05);
            using var loop = new DistributedLoop(model, optimizer, null, options);
            foreach (int epoch in loop.Epochs(2))
            {
                double sum = 0;
                foreach (IList<Tensor> batch in loop.Batches(CreateLoader()))
                {
                    sum += StepAlone(Loss(model, batch), optimizer) * batch[0].shape[0];
                }

                if (loop.Sum(sum) < 0.1) break;
            }
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Every_rank_is_refused_before_the_first_step()
    {
        kit.Checkpoints = kit.SaveEvery(2);
        (string Message, float[] Values)[] results = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return (Assert.Throws<NotSupportedException>(() => Train(loop, model)).Message, ValuesOf(model));
        });

        Assert.All(results, static result => Assert.Contains("loop.ExtraState.Register(() => count);", result.Message));
        Assert.All(results, static result => Assert.Equal(ValuesOf(CreateModel()), result.Values));

        static void Train(DistributedLoop loop, Sequential model)
        {
            int count = 0;
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch) / ++count);
        }
    }

    private static string[] FindMistakes(MethodInfo program, bool isRestorable, bool isDistributed)
    {
        ProgramFindings findings = ProgramReview.Read([program], [], isRestorable, isDistributed);
        return [.. findings.Mistakes.Union(findings.LostOutputs)];
    }

    private static TheoryData<string> ListNames(Type programs) =>
        [.. programs.GetMethods(BindingFlags.Public | BindingFlags.Static).Select(static method => method.Name)];
}
