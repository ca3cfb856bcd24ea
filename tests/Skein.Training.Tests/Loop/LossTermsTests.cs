using Skein.TestKit;
using Skein.Training.Data;
using Skein.Training.Losses;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Losses of several terms, against plain TorchSharp on whole batches.</summary>
public sealed class LossTermsTests
{
    private const int Batch = 8, Count = 18, Epochs = 2;

    [Fact]
    public void A_class_dimension_that_the_shapes_do_not_show_is_last_unless_it_is_given()
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor output = randn(2, 4, 4), labels = randint(4, [2, 4]);
        Assert.Equal(Sum(output.transpose(1, 2)), LossSum.CrossEntropy(output, labels).Sum.ToDouble(), 1e-5);
        Assert.Equal(Sum(output), LossSum.CrossEntropy(output.transpose(1, 2), labels).Sum.ToDouble(), 1e-5);
        Assert.Equal(Sum(output), LossSum.CrossEntropy(output, labels, classDimension: 1).Sum.ToDouble(), 1e-5);
        Assert.Equal(Sum(output.transpose(1, 2)), LossSum.CrossEntropy(output, labels, classDimension: -1).Sum.ToDouble(), 1e-5);
        Assert.Throws<ArgumentException>(() => LossSum.CrossEntropy(randn(2, 4, 3), labels, classDimension: 1));

        double Sum(Tensor logits) => nn.functional.cross_entropy(logits, labels, reduction: nn.Reduction.Sum).ToDouble();
    }

    [Fact]
    public void An_ambiguous_class_dimension_is_reported_once()
    {
        using Tensor logits = zeros(2, 4, 4);
        var logger = new RecordingLogger();
        var warning = new ClassDimensionWarning(logger);
        warning.Report(logits);
        warning.Report(logits);
        Assert.Matches(@"\[2, 4, 4\].*classDimension", Assert.Single(logger.Warnings));
    }

    [Theory]
    [InlineData("ddp", 1, 1)]
    [InlineData("ddp", 1, 3)]
    [InlineData("ddp", 3, 1)]
    [InlineData("overlap", 3, 3)]
    [InlineData("zero1", 3, 2)]
    [InlineData("zero2", 2, 2)]
    [InlineData("zero3", 3, 1)]
    [InlineData("zero3", 3, 3)]
    [Trait("Tier", "Full")]
    public async Task Each_term_is_divided_by_its_own_count_over_the_whole_batch(string kind, int ranks, int accumulation)
    {
        (float[] expected, float[] losses, double[] means) = TrainPlain();
        await RankThreads.Run(ranks, async group =>
        {
            using InMemoryDataset data = Data();
            using Sequential model = Create();
            using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
            using Strategy strategy = Strategies.Create(kind, group);
            var trainer = new Trainer<(Tensor Features, Tensor Labels)>(model, optimizer, batch => TermsOf(model, batch))
            {
                Strategy = strategy,
                BatchSize = Batch,
                GradientAccumulation = accumulation,
                Shuffle = false,
            };
            TrainingReport report = await trainer.FitAsync(data, Epochs);
            EvaluationReport evaluation = await trainer.EvaluateAsync(data);
            Models.AssertClose(expected, Models.Parameters(strategy, model), 1e-4, 1e-5);
            Models.AssertClose(losses, report.LossHistory, 1e-4);
            Assert.Equal(means[0], evaluation.Metrics["first"], 1e-4);
            Assert.Equal(means[0] + (0.5 * means[1]), evaluation.Loss, 1e-4);
            return true;
        });
    }

    [Theory]
    [InlineData("ddp", 1, 1)]
    [InlineData("ddp", 2, 1)]
    [InlineData("ddp", 3, 1)]
    [InlineData("overlap", 3, 2)]
    [InlineData("zero3", 3, 3)]
    [Trait("Tier", "Full")]
    public async Task Terms_are_matched_by_name_in_any_order_and_may_be_absent(string kind, int ranks, int accumulation)
    {
        (float[] expected, _, double[] means) = TrainPlain();
        await RankThreads.Run(ranks, async group =>
        {
            using InMemoryDataset data = Data();
            using Sequential model = Create();
            using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
            using Strategy strategy = Strategies.Create(kind, group);
            var trainer = new Trainer<(Tensor Features, Tensor Labels)>(model, optimizer, batch => Rearrange(TermsOf(model, batch)))
            {
                Strategy = strategy,
                BatchSize = Batch,
                GradientAccumulation = accumulation,
                Shuffle = false,
            };
            await trainer.FitAsync(data, Epochs);
            EvaluationReport evaluation = await trainer.EvaluateAsync(data);
            Models.AssertClose(expected, Models.Parameters(strategy, model), 1e-4, 1e-5);
            Assert.Equal(means[1], evaluation.Metrics["second"], 1e-4);
            Assert.Equal(means[0] + (0.5 * means[1]), evaluation.Loss, 1e-4);
            return true;

            LossTerms Rearrange(LossTerms all)
            {
                var present = new LossTerms();
                foreach ((string name, LossSum loss, double factor) in group.Rank == 0 ? all.All.Reverse() : all.All)
                {
                    if (name == "first" || loss.Weight > 0) present.Add(name, loss, factor);
                }

                return present;
            }
        });
    }

    [Fact]
    public async Task Counting_leaves_no_trace_in_buffers_or_random_numbers()
    {
        Assert.Equal(await TrainAsync(hasTerms: false), await TrainAsync(hasTerms: true), static (a, b) => Math.Abs(a - b) < 1e-5);

        static async Task<float[]> TrainAsync(bool hasTerms)
        {
            using InMemoryDataset data = Models.Data(count: 16);
            using Sequential model = Models.Seeded(1, static () => nn.Sequential(nn.BatchNorm1d(20), nn.Dropout(), nn.Linear(20, 5)));
            using var optimizer = optim.SGD(model.parameters(), 0.1);
            Trainer<(Tensor Features, Tensor Labels)> trainer = hasTerms
                ? new(model, optimizer, batch => new LossTerms().Add("only", Sum(batch))) { GradientAccumulation = 2 }
                : new(model, optimizer, batch => Sum(batch)) { GradientAccumulation = 2 };
            await trainer.FitAsync(data, Epochs);
            return [.. model.state_dict().Values.SelectMany(static value => value.to(float32).data<float>().ToArray())];

            LossSum Sum((Tensor Features, Tensor Labels) batch) => LossSum.CrossEntropy(model.call(batch.Features), batch.Labels);
        }
    }

    private static LossTerms TermsOf(Sequential model, (Tensor Features, Tensor Labels) batch)
    {
        Tensor[] scores = model.call(batch.Features).chunk(2, 1);
        return new LossTerms()
            .Add("first", LossSum.CrossEntropy(scores[0], batch.Labels.select(1, 0)))
            .Add("second", LossSum.CrossEntropy(scores[1], batch.Labels.select(1, 1)), factor: 0.5);
    }

    private static (float[] Parameters, float[] Losses, double[] Means) TrainPlain()
    {
        using DisposeScope scope = NewDisposeScope();
        using InMemoryDataset data = Data();
        using Sequential model = Create();
        using var optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
        long[] all = [.. Enumerable.Range(0, Count).Select(static row => (long)row)];
        var losses = new List<float>();
        foreach (long[] rows in Enumerable.Repeat(all.Chunk(Batch), Epochs).SelectMany(static epoch => epoch))
        {
            optimizer.zero_grad();
            Tensor loss = Mean(rows, 0) + (0.5 * Mean(rows, 1));
            loss.backward();
            optimizer.step();
            losses.Add(loss.ToSingle());
        }

        return (Models.Parameters(model), [.. losses], [Mean(all, 0).ToDouble(), Mean(all, 1).ToDouble()]);

        Tensor Mean(long[] rows, int task)
        {
            (Tensor features, Tensor labels) = data.Gather(rows, CPU);
            Tensor own = labels.select(1, task);
            return own.ge(0).any().ToBoolean() ? nn.functional.cross_entropy(model.call(features).chunk(2, 1)[task], own) : tensor(0f);
        }
    }

    private static Sequential Create() => Models.Seeded(1, static () => nn.Sequential(nn.Linear(5, 16), nn.Tanh(), nn.Linear(16, 6)));

    // The second task has labels on one rank in the first batch, none in the second, and one in the last, which has two rows.
    private static InMemoryDataset Data() => Models.Seeded(2, static () =>
    {
        Tensor labels = randint(3, [Count, 2]);
        labels.select(1, 1)[2..(Count - 1)].fill_(-100);
        labels.select(1, 0)[5].fill_(-100);
        return new InMemoryDataset(randn(Count, 5), labels);
    });
}
