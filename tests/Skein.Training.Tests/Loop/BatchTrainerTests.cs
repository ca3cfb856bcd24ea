using System.Collections.Concurrent;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A module with several inputs, on batches of a type of its own that are put together from texts of unequal length.</summary>
public class BatchTrainerTests
{
    private static readonly (long[] Words, long Label)[] Texts =
        [.. Enumerable.Range(0, 43)
            .Select(static i => (Enumerable.Range(0, 1 + (i % 5)).Select(word => ((7L * i) + word) % 30).ToArray(), i % 3L))];

    private sealed record Batch(Tensor Words, Tensor Starts, Tensor Labels);

    private sealed record Result(IReadOnlyList<float> Losses, float[] Parameters, EvaluationReport Evaluation);

    [Theory]
    [InlineData("ddp", 2)]
    [InlineData("overlap", 3)]
    [InlineData("zero1", 2)]
    [InlineData("zero2", 2)]
    [InlineData("zero3", 2)]
    [InlineData("averaged", 2)]
    [Trait("Tier", "Full")]
    public async Task Any_module_and_batch_equal_one_process(string kind, int ranks)
    {
        Result single = await Train(new SingleProcess());
        foreach (Result rank in await RankThreads.Run(ranks, group => Train(Strategies.Create(kind, group))))
        {
            Models.AssertClose(single.Losses, rank.Losses, 1e-5, 1e-6);
            Models.AssertClose(single.Parameters, rank.Parameters, 1e-4, 1e-6);
            Assert.Equal(single.Evaluation.Loss, rank.Evaluation.Loss, 1e-5);
            Assert.Equal(single.Evaluation.Metrics, rank.Evaluation.Metrics);
        }

        Assert.Equal(["right", "words"], single.Evaluation.Metrics.Keys);
        Assert.Equal(Texts.Average(static text => text.Words.Length), single.Evaluation.Metrics["words"], 1e-9);
    }

    [Fact]
    public async Task A_strategy_that_runs_the_model_itself_refuses()
    {
        NotSupportedException error = (await RankThreads.Run(2, async group =>
            await Assert.ThrowsAsync<NotSupportedException>(async () =>
            {
                using InMemoryDataset data = Models.Data();
                using nn.Module<Tensor, Tensor> model = Models.Mlp();
                using var pipeline = new PipelineParallel(group);
                var trainer = new Trainer<(Tensor Features, Tensor Labels)>(
                    model, static parameters => optim.SGD(parameters, 0.1), batch =>
                        Models.CrossEntropy(model.call(batch.Features), batch.Labels))
                {
                    Strategy = pipeline,
                };
                await trainer.FitAsync(data);
            })))[0];
        Assert.StartsWith(nameof(PipelineParallel), error.Message, StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_loader_of_TorchSharp_is_shared_out_by_samples()
    {
        static Task<float[]> Fit(Strategy strategy) => Train(strategy, async (model, optimizer) =>
        {
            using var loader = utils.data.DataLoader(new Points(), 1000, shuffle: true);
            var trainer = new Trainer<Dictionary<string, Tensor>>(
                model, optimizer, batch => nn.functional.mse_loss(((nn.Module<Tensor, Tensor>)model).call(batch["x"]), batch["y"]))
            {
                Strategy = strategy,
                BatchSize = 7,
            };
            Assert.Equal(6, (await trainer.FitAsync(Dataset.Of(loader), 2)).Steps);
            return Models.Parameters(model);
        });
        float[] single = await Fit(new SingleProcess());
        Assert.All(await RankThreads.Run(2, group => Fit(new DataParallel(group))), rank => Models.AssertClose(single, rank, 1e-5));
    }

    [Fact]
    public void Several_threads_read_the_samples_of_a_batch_from_a_loader_that_allows_it()
    {
        using var points = new MetPoints();
        using var loader = utils.data.DataLoader(points, 1000);
        using DisposeScope scope = NewDisposeScope();
        Dictionary<string, Tensor> together = Dataset.Of(loader, readers: 2).Gather([3, 1, 4, 1], CPU);
        points.Alone = true;
        Dictionary<string, Tensor> alone = Dataset.Of(loader).Gather([3, 1, 4, 1], CPU);
        Assert.Equal(alone["x"].data<float>().ToArray(), together["x"].data<float>().ToArray());
        // The samples too are freed with whoever has asked for the batch.
        Assert.All(points.Made, sample => Assert.Contains(sample, scope.DisposablesView));
    }

    [Theory]
    [InlineData(UnevenEnds.Join, new[] { 7, 4, 2 })]
    [InlineData(UnevenEnds.Drop, new[] { 7 })]
    [InlineData(UnevenEnds.Repeat, new[] { 7, 7, 5 })]
    public async Task Streams_of_unequal_length_end_by_the_rule(UnevenEnds ends, int[] sizes)
    {
        // Rank 0 has batches of 4, 4 and 2 samples, rank 1 one of 3; one process those that they make up together.
        (int First, int Count)[][] shares = [[(0, 4), (4, 4), (8, 2)], [(10, 3)]];
        int[][] together = [.. sizes.Select((_, step) =>
            shares.SelectMany(share => step < share.Length ? share[step..(step + 1)] : ends == UnevenEnds.Repeat ? share[..1] : [])
                .SelectMany(static part => Enumerable.Range(part.First, part.Count)).ToArray())];
        Assert.Equal(sizes, together.Select(static step => step.Length));

        (TrainingReport single, float[] expected) = await Fit(new SingleProcess(), together);
        foreach ((TrainingReport report, float[] parameters) in await RankThreads.Run(2, group => Fit(
            new DataParallel(group), [.. shares[group.Rank].Select(static part => Enumerable.Range(part.First, part.Count).ToArray())])))
        {
            Assert.Equal(2 * sizes.Length, report.Steps);
            Assert.Equal(2 * sizes.Sum(), report.Samples);
            Models.AssertClose(single.LossHistory, report.LossHistory, 1e-5);
            Models.AssertClose(expected, parameters, 1e-5);
        }

        Task<(TrainingReport, float[])> Fit(Strategy strategy, int[][] steps) => Train(strategy, async (model, optimizer) =>
        {
            using InMemoryDataset data = Models.Data(13, 4);
            var trainer = new Trainer<(Tensor Features, Tensor Labels)>(
                model, optimizer, batch => Models.CrossEntropy(((nn.Module<Tensor, Tensor>)model).call(batch.Features), batch.Labels))
            {
                Strategy = strategy,
            };
            var stream = new IterableDataset<(Tensor Features, Tensor Labels)>(
                steps.Select(step => data.Gather(tensor(step.Select(static i => (long)i).ToArray()), CPU)), static batch =>
                    (int)batch.Labels.shape[0])
            {
                Ends = ends,
            };
            return (await trainer.FitAsync(stream, epochs: 2), Models.Parameters(model));
        });
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero3")]
    public async Task Each_rank_may_bring_samples_of_its_own(string kind)
    {
        // Five and eleven samples: an epoch of sixteen in four steps, of two on each rank.
        EvaluationReport[] reports = await RankThreads.Run(2, async group =>
        {
            using Strategy strategy = Strategies.Create(kind, group);
            using InMemoryDataset all = Models.Data(16, 20);
            using var own = group.Rank == 0
                ? new InMemoryDataset(all.Features[..5].clone(), all.Labels[..5].clone())
                : new InMemoryDataset(all.Features[5..].clone(), all.Labels[5..].clone());
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 4,
            };
            TrainingReport fit = await trainer.FitAsync(own.OfThisRank(), 3);
            Assert.Equal((12, 48), (fit.Steps, fit.Samples));
            EvaluationReport apart = await trainer.EvaluateAsync(own.OfThisRank()), together = await trainer.EvaluateAsync(all);
            Assert.Equal(together.Loss, apart.Loss, 1e-5);
            Assert.Equal((together.Accuracy, 16), (apart.Accuracy, apart.Samples));
            return apart;
        });
        Assert.Equal(reports[0].Loss, reports[1].Loss);
    }

    [Fact]
    public async Task A_cancelled_stream_ends_all_ranks_after_the_same_step()
    {
        TrainingReport[] reports = await RankThreads.Run(2, group => Train(new DataParallel(group), async (model, optimizer) =>
        {
            using InMemoryDataset data = Models.Data(13, 4);
            using var cancellation = new CancellationTokenSource();
            var trainer = new Trainer<(Tensor Features, Tensor Labels)>(
                model, optimizer, batch => Models.CrossEntropy(((nn.Module<Tensor, Tensor>)model).call(batch.Features), batch.Labels))
            {
                Strategy = new DataParallel(group),
                StepCompleted = step =>
                {
                    if (group.Rank == 1 && step.Step == 5) cancellation.Cancel();
                },
            };
            var endless = new IterableDataset<(Tensor Features, Tensor Labels)>(
                Enumerable.Repeat(0, int.MaxValue).Select(_ => data.Gather([0, 1], CPU)), static _ => 2);
            return (await Assert.ThrowsAsync<TrainingCanceledException>(() => trainer.FitAsync(endless, 1, cancellation.Token))).Report;
        }));
        Assert.Equal(reports[0].LossHistory, reports[1].LossHistory);
        Assert.Equal(5, reports[0].Steps);
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public async Task A_stop_while_the_stream_waits_is_not_a_step_and_the_resumed_fit_trains_every_batch(int accumulation)
    {
        DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-stream-");
        List<int> trained = [];
        using var stopping = new CancellationTokenSource();
        var twoSteps = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        Trainer<int> first = null!;
        first = TrainerOf();
        var stopped = await Assert.ThrowsAsync<TrainingCanceledException>(() => first.FitAsync(Stream(waits: true), 1, stopping.Token));
        Assert.Equal(2, stopped.Report.Steps);
        await TrainerOf().FitAsync(Stream(waits: false));
        Assert.Equal(Enumerable.Range(0, 8), trained);
        folder.Delete(recursive: true);

        IterableDataset<int> Stream(bool waits) => new(Batches(waits), static _ => 1);

        async IAsyncEnumerable<int> Batches(bool waits)
        {
            for (int batch = 0; batch < 8; batch++)
            {
                // The last batch of the third step never comes.
                if (waits && batch == (3 * accumulation) - 1)
                {
                    await twoSteps.Task;
                    first.RequestCheckpoint();
                    await stopping.CancelAsync();
                    stopping.Token.ThrowIfCancellationRequested();
                }

                yield return batch;
            }
        }

        Trainer<int> TrainerOf()
        {
            var model = nn.Linear(1, 1);
            return new Trainer<int>(model, static parameters => optim.SGD(parameters, 0.1), batch =>
            {
                trained.Add(batch);
                return model.call(ones(1)).sum();
            })
            {
                GradientAccumulation = accumulation,
                Checkpoints = new CheckpointOptions(folder.FullName) { Resume = true },
                StepCompleted = step =>
                {
                    if (step.Step == 2) twoSteps.TrySetResult();
                },
            };
        }
    }

    private static async Task<Result> Train(Strategy strategy)
    {
        using (strategy)
        {
            using TextClassifier model = Models.Seeded(3, static () => new TextClassifier());
            var trainer = new Trainer<Batch>(model, static parameters => optim.AdamW(parameters, 0.02), batch =>
            {
                Tensor scores = model.call(batch.Words, batch.Starts);
                return LossSum.CrossEntropy(scores, batch.Labels)
                    .WithMetric("right", () => (scores.argmax(1).eq(batch.Labels).sum().ToDouble(), batch.Labels.numel()))
                    .WithMetric("words", () => (batch.Words.numel(), batch.Labels.numel()));
            })
            {
                Strategy = strategy,
                BatchSize = 10,
                GradientAccumulation = 2,
            };
            Dataset<Batch> data = Dataset.Of(Texts, Collate);
            TrainingReport report = await trainer.FitAsync(data, epochs: 3);
            EvaluationReport evaluation = await trainer.EvaluateAsync(data);
            float[] parameters =
                [.. strategy.FullParameters(model).SelectMany(static entry => entry.Value.detach().contiguous().data<float>().ToArray())];
            trainer.Optimizer!.Dispose();
            return new Result(report.LossHistory, parameters, evaluation);
        }
    }

    private static async Task<T> Train<T>(Strategy strategy, Func<nn.Module, optim.Optimizer, Task<T>> body)
    {
        using (strategy)
        {
            using nn.Module model = Models.Seeded(1, static () => nn.Linear(4, 5));
            using optim.Optimizer optimizer = optim.SGD(model.parameters(), 0.1);
            return await body(model, optimizer);
        }
    }

    private static Batch Collate(IReadOnlyList<(long[] Words, long Label)> texts, Device device)
    {
        long[] starts = new long[texts.Count];
        for (int i = 1; i < starts.Length; i++) starts[i] = starts[i - 1] + texts[i - 1].Words.Length;
        return new Batch(
            tensor([.. texts.SelectMany(static text => text.Words)], device: device), tensor(starts, device: device),
            tensor([.. texts.Select(static text => text.Label)], device: device));
    }

    /// <summary>Words [n] of all texts, and where each text starts [texts], to scores [texts, 3].</summary>
    private sealed class TextClassifier : nn.Module<Tensor, Tensor, Tensor>
    {
        private readonly EmbeddingBag words = nn.EmbeddingBag(30, 8);
        private readonly Linear head = nn.Linear(8, 3);

        public TextClassifier() : base(nameof(TextClassifier)) => RegisterComponents();

        public override Tensor forward(Tensor all, Tensor starts) => head.call(words.call(all, starts));
    }

    private sealed class Points : utils.data.Dataset
    {
        public override long Count => 20;

        public override Dictionary<string, Tensor> GetTensor(long index) =>
            new() { ["x"] = tensor([index / 20f, 1f, 0f, -1f]), ["y"] = full(5, index % 4 / 4f) };
    }

    /// <summary>Points of which none is there before two are asked for at once, unless <see cref="Alone"/>.</summary>
    private sealed class MetPoints : utils.data.Dataset
    {
        private static readonly TimeSpan Limit = TimeSpan.FromSeconds(60);
        private readonly Points points = new();
        private readonly CountdownEvent others = new(2);

        public bool Alone { get; set; }

        public ConcurrentBag<Tensor> Made { get; } = [];

        public override long Count => points.Count;

        public override Dictionary<string, Tensor> GetTensor(long index)
        {
            if (!others.IsSet) others.Signal();
            Assert.True(Alone || others.Wait(Limit), "only one sample was asked for at a time");
            Dictionary<string, Tensor> sample = points.GetTensor(index);
            if (!Alone) foreach (Tensor part in sample.Values) Made.Add(part);
            return sample;
        }
    }
}
