using Skein.Collectives;
using Skein.Core.Runs;
using Skein.Hosting.Observability;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Data;
using Skein.Training.Telemetry;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Faults;

/// <summary>One of several ranks may compute the right loss with a wrong gradient.</summary>
[Trait("Tier", "Full")]
public sealed class FaultyGradientTests : IDisposable
{
    private readonly string run = Directory.CreateTempSubdirectory("skein-gradients-").FullName;

    public void Dispose()
    {
        CountedProblem.Shared.GradientFactor = null;
        CountedProblem.Shared.TakePasses();
        Directory.Delete(run, recursive: true);
    }

    [Theory]
    [InlineData(false, 1)]
    [InlineData(false, 4)]
    [InlineData(true, 4)]
    public void A_wrong_backward_pass_is_measured_before_the_average_and_its_rank_named(bool isSharded, double factor)
    {
        Ranks.Run(3, TransportKind.Tcp, group => Train(group, isSharded, group.Rank == 2 ? factor : 1));

        // The gradient of the mean output is the input, (3, 4), whatever a rank's share of the batch.
        Assert.All(StepSeries.Read(run, "own_gradient_norm").Values, static norm => Assert.Equal(5, norm, 1e-4));
        Assert.Equal(factor == 1 ? [] : [2], FindNamedRanks());
    }

    [Theory]
    [Trait("Duration", "Long")]
    [InlineData("mesh --mesh dp=2,tp=2 --zero 2", 4)]
    [InlineData("gossip", 3)]
    [InlineData("parameter-server --servers 1 --consistency bsp", 3)]
    [InlineData("parameter-server --servers 1 --consistency ssp:2", 3)]
    public async Task Further_strategies_are_judged(string strategy, int workers)
    {
        await A_job_names_only_a_faulty_rank(strategy, workers, factor: 1);
        await A_job_names_only_a_faulty_rank(strategy, workers, factor: 30);
    }

    [Theory]
    [InlineData("mesh --mesh dp=2,pp=2", 4, 1, Traits = ["Duration", "Long"])]
    [InlineData("mesh --mesh dp=2,pp=2", 4, 30, Traits = ["Duration", "Long"])]
    [InlineData("local-sgd --local-steps 4", 3, 1)]
    [InlineData("local-sgd --local-steps 4", 3, 30)]
    public async Task A_job_names_only_a_faulty_rank(string strategy, int workers, int factor)
    {
        var job = new JobSpec { Workload = CountedProblem.Shared.Name, RunDirectory = run, Epochs = 14, LearningRate = 0.0003 };
        await using var cluster = new ThreadCluster(new StrategyVariant(strategy).Configure(job), workers);
        CountedProblem.Shared.GradientFactor = () => cluster.CurrentWorker == workers - 1 ? factor : 1;

        Assert.All(await cluster.RunAsync(), Assert.Null);

        Assert.Equal(factor == 1 ? [] : [workers - 1], FindNamedRanks());
    }

    [Theory]
    [InlineData(false, 1, false)]
    [InlineData(false, 8, true)]
    [InlineData(true, 8, false)]
    public void A_divided_corpus_is_judged_unless_its_ranges_differ(bool isSorted, double factor, bool isNamed)
    {
        Ranks.Run(3, TransportKind.InProcess, group => TrainOnCorpus(group, isSorted, group.Rank == 2 ? factor : 1));

        Assert.Equal(isNamed ? [2] : [], FindNamedRanks());
    }

    [Theory]
    [InlineData(1, 0.5, true)]
    [InlineData(2, 0.5, false)]
    [InlineData(1, 0.8, false)]
    public void Ranges_of_a_table_differ_by_their_scale_or_classes(float scale, double positives, bool areAlike) =>
        Ranks.Run(3, TransportKind.InProcess, group =>
        {
            var random = new Random(group.Rank + 10);
            bool isLast = group.Rank == 2;
            float[] cells = [.. Enumerable.Range(0, 20_000).Select(_ => (random.NextSingle() - 0.5f) * (isLast ? scale : 1))];
            long[] labels = [.. Enumerable.Range(0, 2000).Select(_ => random.NextDouble() < (isLast ? positives : 0.5) ? 1L : 0)];
            using var rows = new InMemoryDataset(tensor(cells, [2000, 10]), tensor(labels));

            Assert.Equal(areAlike, RangeComparison.AreAlike(rows, SharedReading.Of(group)));
        });

    private static Tensor Distort(Tensor loss, double factor) => loss.detach() + ((loss - loss.detach()) * factor);

    private int?[] FindNamedRanks() =>
        [.. Diagnosis.Of(run).Where(static found => found.Cause == "odd-gradients").Select(static found => found.Rank)];

    private FileStream CreateMetrics(int rank) => File.Create(Path.Combine(run, rank == 0 ? RunFiles.Metrics : RunFiles.RankMetrics(rank)));

    private void TrainOnCorpus(ProcessGroup group, bool isSorted, double factor)
    {
        var division = new RowPartition([0, 1000, 2000, 3000], group.Rank);
        var tokens = new RandomTokens(vocabulary: isSorted && group.Rank == 2 ? 10 : 20);
        var data = new WindowDataset(new CorpusSplit(tokens, 3000, division, static sample => [new TokenRange(8 * sample, 8)])
        {
            IsLarge = true,
            Sequences = 3000,
            Tokens = tokens.Length,
            Longest = 8,
            Checksum = 0,
        });
        using var model = nn.Embedding(20, 20);
        using var strategy = new DataParallel(group);
        using FileStream file = CreateMetrics(group.Rank);
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.01), ComputeLoss)
        {
            BatchSize = 24,
            Strategy = strategy,
            Mixing = new() { CompareRanges = () => RangeComparison.AreAlike(data, SharedReading.Of(group)) },
            StepCompleted = new StepLog(file).Add,
        };
        trainer.FitAsync(data, 1).GetAwaiter().GetResult();

        Tensor ComputeLoss(Tensor output, Tensor labels) =>
            Distort(nn.functional.cross_entropy(output.flatten(0, 1), labels.flatten()), factor);
    }

    private void Train(ProcessGroup group, bool isSharded, double factor)
    {
        using var data = new InMemoryDataset(arange(3, 5, float32).repeat(1200, 1), ones(1200, 1));
        using var model = nn.Linear(2, 1, hasBias: false);
        using Strategy strategy = isSharded ? new ShardedDataParallel(group) : new DataParallel(group);
        using FileStream file = CreateMetrics(group.Rank);
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 1e-4), (output, _) => Distort(output.mean(), factor))
        {
            BatchSize = 10,
            Strategy = strategy,
            StepCompleted = new StepLog(file).Add,
        };
        trainer.FitAsync(data, 1).GetAwaiter().GetResult();
    }

    private sealed class RandomTokens(int vocabulary) : TokenSource
    {
        private readonly int[] tokens = new Random(1).GetItems(Enumerable.Range(0, vocabulary).ToArray(), 24_000);

        public override long Length => tokens.Length;

        public override void Read(long start, Span<int> values) => tokens.AsSpan((int)start, values.Length).CopyTo(values);
    }
}
