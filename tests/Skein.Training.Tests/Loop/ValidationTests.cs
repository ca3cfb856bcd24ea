using Microsoft.Extensions.Logging;
using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Data;
using Skein.Training.Loop;
using Skein.Training.Strategies.ParameterServers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Evaluations within a fit against fits and evaluations by hand, one after the other, in one process.</summary>
[Trait("Tier", "Full")]
public sealed class ValidationTests
{
    private const int Epochs = 12;
    private const int Patience = 2;

    private sealed record Measured(EvaluationReport Report, float[] State);

    // Something that can be learned, and then too well.
    private static InMemoryDataset Rows(int start, int count) => Models.Seeded(12, () =>
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor features = randn(133, 20), scores = features.matmul(randn(20, 5)) + (4 * randn(133, 5));
        return new InMemoryDataset(features.narrow(0, start, count).clone(), scores.argmax(1).narrow(0, start, count).clone());
    });

    private static InMemoryDataset Data() => Rows(0, 96);

    private static InMemoryDataset Others() => Rows(96, 37);

    private static nn.Module<Tensor, Tensor> WithStatistics() => Models.Seeded(
        1, static () => nn.Sequential(nn.Linear(20, 32), nn.BatchNorm1d(32), nn.Tanh(), nn.Linear(32, 5)));

    private static Trainer Make(
        nn.Module<Tensor, Tensor> model, Strategy strategy, Validation<(Tensor, Tensor)>? validation = null, long? steps = null) =>
        new(model, static parameters => optim.SGD(parameters, 0.1, momentum: 0.9), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 24,
            MaxSteps = steps,
            Validation = validation,
        };

    private static float[] Whole(Strategy strategy, nn.Module model) =>
    [
        .. strategy.FullState(model).SelectMany(static entry =>
            entry.Value.detach().to(ScalarType.Float32).contiguous().data<float>().ToArray()),
    ];

    private static async Task<(Measured[] Evaluations, int Best, IReadOnlyList<float> Losses)> ByHand(
        Func<nn.Module<Tensor, Tensor>> create)
    {
        using InMemoryDataset data = Data(), others = Others();
        using nn.Module<Tensor, Tensor> model = create();
        using var alone = new SingleProcess();
        Trainer trainer = Make(model, alone);
        var losses = new List<float>();
        var evaluations = new List<Measured>();
        int best = 0;
        while (evaluations.Count < Epochs && evaluations.Count <= best + Patience)
        {
            losses.AddRange((await trainer.FitAsync(data)).LossHistory);
            evaluations.Add(new Measured(await trainer.EvaluateAsync(others), Whole(alone, model)));
            if (evaluations[^1].Report.Loss < evaluations[best].Report.Loss) best = evaluations.Count - 1;
        }

        return ([.. evaluations], best, losses);
    }

    [Theory]
    [InlineData("single", 1)]
    [InlineData("ddp", 3)]
    [InlineData("zero1", 2)]
    [InlineData("zero3", 3)]
    [InlineData("pipeline", 2)]
    [InlineData("tensor", 2)]
    [InlineData("mesh tensor", 4)]
    [InlineData("mesh pipeline", 4)]
    [InlineData("averaging", 2)]
    public async Task A_fit_ends_when_nothing_gets_better_and_its_model_is_the_best(string kind, int ranks)
    {
        (Measured[] expected, int best, IReadOnlyList<float> losses) = await Baseline.OnceAsync(
            static () => ByHand(static () => Models.Mlp()));
        Assert.True(best > 0 && expected.Length < Epochs, string.Join(' ', expected.Select(static entry => entry.Report.Loss)));
        var outcomes = await Half.On(kind, ranks, async strategy =>
        {
            using InMemoryDataset data = Data(), others = Others();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            Trainer trainer = Make(model, strategy, new(others) { Patience = Patience, KeepBest = true });
            TrainingReport report = await trainer.FitAsync(data, Epochs);
            double loss = (await trainer.EvaluateAsync(others)).Loss;
            return (report, State: Whole(strategy, model), loss);
        });
        foreach ((TrainingReport report, float[] state, double loss) in outcomes)
        {
            Assert.Equal((FitEnd.Patience, expected.Length), (report.End, report.Epochs));
            Assert.Equal(expected.Length, report.Evaluations.Count);
            foreach ((Measured one, EvaluationInfo other) in expected.Zip(report.Evaluations))
            {
                Assert.Equal(one.Report.Loss, other.Value, 1e-4);
                Assert.Equal(one.Report.Accuracy, other.Report.Accuracy);
            }

            Assert.Equal(best, report.Evaluations.Index().Last(static entry => entry.Item.IsBest).Index);
            Assert.Equal(report.Evaluations[best].Value, loss, 1e-6);
            Models.AssertClose(expected[best].State, state, 1e-3, 1e-4);
            Assert.Equal(outcomes[0].State, state);
            if (kind != "averaging") Models.AssertClose(losses, report.LossHistory, 1e-4, 1e-5);
        }
    }

    [Fact]
    public async Task The_best_running_statistics_come_back_too()
    {
        (Measured[] expected, int best, _) = await ByHand(WithStatistics);
        using InMemoryDataset data = Data(), others = Others();
        using nn.Module<Tensor, Tensor> model = WithStatistics();
        using var alone = new SingleProcess();
        await Make(model, alone, new(others) { Patience = Patience, KeepBest = true }).FitAsync(data, Epochs);
        Assert.True(best < expected.Length - 1);
        Assert.Equal(expected[best].State, Whole(alone, model));
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero3")]
    [InlineData("pipeline")]
    [InlineData("local")]
    [InlineData("gossip")]
    public async Task The_best_model_in_half_precision_comes_back_and_is_what_the_next_fit_begins_with(string kind) =>
        await Half.On(kind, 2, async strategy =>
        {
            using InMemoryDataset data = Data(), others = Others();
            using nn.Module<Tensor, Tensor> model = Models.Mlp().to(bfloat16);
            var rate = new double[] { 0.1 };
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1, momentum: 0.9), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                LearningRate = _ => rate[0],
                Validation = new(others) { Patience = Patience, KeepBest = true },
            };
            TrainingReport report = await trainer.FitAsync(data, Epochs);
            double best = report.Evaluations.Min(static entry => entry.Value);
            Assert.NotEqual(best, report.Evaluations[^1].Value);
            Assert.Equal(best, (await trainer.EvaluateAsync(others)).Loss, 1e-6);
            rate[0] = 0;
            Assert.Equal(best, (await trainer.FitAsync(data)).Evaluations[0].Value, 1e-6);
            return true;
        });

    [Theory]
    [InlineData("local")]
    [InlineData("gossip")]
    [InlineData("choco")]
    public async Task Ranks_that_train_by_themselves_measure_their_mean_and_train_as_before(string kind)
    {
        (TrainingReport Report, double Kept)[] measured = await Run(static others => new(others) { EverySteps = 3, KeepBest = true });
        // A fit of three steps ends with the mean.
        (TrainingReport Report, double Kept)[] plain = await Run(null), third = await Run(null, steps: 3);
        for (int rank = 0; rank < 2; rank++)
        {
            TrainingReport report = measured[rank].Report;
            Assert.Equal([3, 6], report.Evaluations.Select(static entry => entry.Step));
            Assert.Equal(third[rank].Kept, report.Evaluations[0].Value, 1e-6);
            Assert.Equal(report.Evaluations.Min(static entry => entry.Value), measured[rank].Kept, 1e-6);
            Assert.Equal(plain[rank].Report.LossHistory, report.LossHistory);
        }

        Task<(TrainingReport, double)[]> Run(Func<InMemoryDataset, Validation<(Tensor, Tensor)>>? validation, long steps = 8) =>
            Half.On(kind, 2, async strategy =>
            {
                using InMemoryDataset data = Data(), others = Others();
                using nn.Module<Tensor, Tensor> model = Models.Mlp();
                Trainer trainer = Make(model, strategy, validation?.Invoke(others), steps);
                return (await trainer.FitAsync(data, epochs: 2), (await trainer.EvaluateAsync(others)).Loss);
            });
    }

    [Fact]
    public void Patience_counts_what_has_not_brought_enough()
    {
        var evaluations = new FitEvaluations(largerIsBetter: true, patience: 3, minimumChange: 0.1);
        (double Value, bool IsBest, bool IsOver)[] course =
        [
            (double.NaN, false, false), (0.5, true, false), (0.55, true, false), (0.58, true, false), (0.7, true, false),
            (0.75, true, false), (0.6, false, false), (double.NaN, false, true),
        ];
        foreach ((double value, bool isBest, bool isOver) in course)
        {
            Assert.Equal(isBest, evaluations.Add(0, 0, new EvaluationReport(0, null, 1), value).IsBest);
            Assert.Equal(isOver, evaluations.IsPatienceExhausted);
        }
    }

    [Fact]
    public async Task Steps_evaluations_and_epochs_are_told_in_order_and_metrics_may_count()
    {
        var told = new List<string>();
        var log = new Told();
        using InMemoryDataset data = Models.Data(48), others = Others();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        int thread = 0;
        var trainer = new Trainer(
            model, static parameters => optim.SGD(parameters, 0.1),
            static (output, labels) => LossSum.CrossEntropy(output, labels)
                .WithMetric("rows", () => (output.shape[0] * 3, output.shape[0])))
        {
            BatchSize = 24,
            Validation = new(others) { Value = static report => report.Metrics["rows"], Patience = 1 },
            Logger = log,
            StepCompleted = step => Tell($"step {step.Step}"),
            EvaluationCompleted = entry => Tell($"evaluation {entry.Step} {entry.Epoch} {entry.Value} {entry.IsBest}"),
            EpochCompleted = epoch => Tell($"epoch {epoch.Epoch} {epoch.Steps}"),
        };
        TrainingReport report = await trainer.FitAsync(data, epochs: 9);
        Assert.Equal(
            ["step 1", "step 2", "evaluation 2 0 3 True", "epoch 0 2", "step 3", "step 4", "evaluation 4 1 3 False", "epoch 1 4"], told);
        Assert.Equal((FitEnd.Patience, 2, 4L), (report.End, report.Epochs, report.Steps));
        Assert.Equal(5, log.Lines.Count);
        Assert.Equal("the fit ended after 4 steps (Patience)", log.Lines[^1]);
        Assert.Equal(FitEnd.Epochs, (await Make(model, new SingleProcess()).FitAsync(data)).End);

        void Tell(string what)
        {
            if (thread == 0) thread = Environment.CurrentManagedThreadId;
            Assert.Equal(thread, Environment.CurrentManagedThreadId);
            told.Add(what);
        }
    }

    [Fact]
    public async Task A_rank_that_is_cancelled_in_an_evaluation_ends_the_fit_of_all()
    {
        TrainingReport[] reports = await RankThreads.Run(2, async group =>
        {
            using InMemoryDataset data = Data(), others = Others();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var strategy = new DataParallel(group);
            using var source = new CancellationTokenSource();
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Loss)
            {
                Strategy = strategy,
                BatchSize = 24,
                Validation = new(others),
            };
            return (await Assert.ThrowsAsync<TrainingCanceledException>(() => trainer.FitAsync(data, 9, source.Token))).Report;

            Tensor Loss(Tensor output, Tensor labels)
            {
                if (!is_grad_enabled() && group.Rank == 1) source.Cancel();
                return Models.CrossEntropy(output, labels);
            }
        });
        Assert.All(reports, static report =>
            Assert.Equal((FitEnd.Cancellation, 4L, 0), (report.End, report.Steps, report.Evaluations.Count)));
    }

    [Theory]
    [InlineData("bsp", 2, 1)]
    [InlineData("async", 1, 2)]
    public async Task Parameter_servers_keep_the_best_model_across_a_resume(string consistency, int workers, int ranksPerWorker)
    {
        (Measured[] expected, int best, _) = await Baseline.OnceAsync(static () => ByHand(static () => Models.Mlp()));
        var optimizer = ServerOptimizerOptions.Parse("momentum");
        var settings = new JobSettings { Servers = 2, Workers = workers, Consistency = consistency, Optimizer = optimizer };
        DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-best-");
        try
        {
            // An epoch has four steps, so this stops between the best one and the next.
            await RunAsync(steps: (4 * (best + 1)) + 2);
            foreach (TrainingReport report in await RunAsync(steps: null))
            {
                Assert.Equal(FitEnd.Patience, report.End);
                Models.AssertClose(
                    [.. expected.Select(static entry => (float)entry.Report.Loss)],
                    [.. report.Evaluations.Select(static entry => (float)entry.Value)], 1e-4);
            }
        }
        finally
        {
            folder.Delete(recursive: true);
        }

        async Task<TrainingReport[]> RunAsync(long? steps)
        {
            await using TestServers servers = await TestServers.StartAsync(settings);
            return await RankThreads.Run(2, async world =>
            {
                await using Strategy strategy = ranksPerWorker == 1
                    ? await ParameterServerStrategy.JoinAsync(servers.Options(world.Rank))
                    : await HostAggregatedServers.JoinAsync(world, ranksPerWorker, servers.Options(0));
                return await FitAsync(strategy, steps);
            });
        }

        async Task<TrainingReport> FitAsync(Strategy strategy, long? steps)
        {
            using InMemoryDataset data = Data(), others = Others();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            var trainer = new Trainer(model, parameters => JobOptimizer.Create(optimizer, parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                MaxSteps = steps,
                Validation = new(others) { Patience = Patience, KeepBest = true },
                Checkpoints = new(folder.FullName) { EverySteps = 2, Resume = true },
            };
            TrainingReport report = await trainer.FitAsync(data, Epochs);
            Assert.Equal(steps is null, trainer.ResumedFromStep > 0);
            Models.AssertClose(expected[best].State, Whole(strategy, model), 1e-4, 1e-5);

            // A further fit starts from the best weights on the servers too.
            var idle = new Trainer(model, parameters => JobOptimizer.Create(optimizer, parameters, 0), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 96,
            };
            await idle.FitAsync(data);
            Models.AssertClose(expected[best].State, Whole(strategy, model), 1e-4, 1e-5);
            return report;
        }
    }

    private sealed class Told : ILogger
    {
        public List<string> Lines { get; } = [];

        public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

        public bool IsEnabled(LogLevel logLevel) => true;

        public void Log<TState>(
            LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter) =>
            Lines.Add(formatter(state, exception));
    }
}
