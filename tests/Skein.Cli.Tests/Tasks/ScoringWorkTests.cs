using System.Collections.Concurrent;
using Skein.Data.Prediction;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Tasks;

/// <summary>Counts the held-out rows that each copy of a model is given, with workers that are threads.</summary>
public sealed class ScoringWorkTests : IDisposable
{
    // Two batches of a scorer.
    private const int HeldOutRows = 512;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-scoring-work-").FullName;
    private readonly ConcurrentQueue<Counter> models = [];

    public ScoringWorkTests() => NativeLibTorch.Load();

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("ddp")]
    [InlineData("local-sgd")]
    [InlineData("gossip")]
    [Trait("Tier", "Full")]
    public async Task Each_worker_calibrates_and_scores_its_share_in_one_pass_of_the_trained_model(string strategy)
    {
        JobResult result = await TrainAsync($"counted-{strategy}", new() { Strategy = strategy }, static rows => rows);

        Assert.Equal(HeldOutRows, result.Summary!.TestRows);
        Assert.NotNull(result.Summary.DecisionThreshold);
        // The first model only checks the workload. Each other one has half of the trainer's evaluation, and half of the scoring.
        Assert.Equal([2, HeldOutRows, HeldOutRows], models.Select(static model => model.Evaluated));
    }

    [Fact]
    public async Task A_team_cannot_leave_out_the_samples_of_a_rank()
    {
        var error = await Assert.ThrowsAsync<UsageException>(
            () => TrainAsync("counted-shards", new() { FitWorkers = "1" }, static rows => rows.OfThisRank()));

        Assert.Contains("its own samples", error.Message, StringComparison.Ordinal);
    }

    private Task<JobResult> TrainAsync(
        string name, JobSpec spec, Func<Dataset<(Tensor Features, Tensor Labels)>, Dataset<(Tensor Features, Tensor Labels)>> mark)
    {
        Workload.Register(new()
        {
            Name = name,
            Description = "The sign of a number",
            Models = [new("net", _ => CreateModel())],
            PrepareAsync = _ =>
            {
                InMemoryDataset heldOut = CreateRows(HeldOutRows);
                return Task.FromResult(new TrainingData(mark(CreateRows(8)), heldOut)
                {
                    Validation = new(heldOut) { EverySteps = 1000 },
                    Target = new Target("sign") { Labels = ["-", "+"], Shares = [0.5, 0.5], Metric = "f1" },
                });
            },
            Defaults = new(Epochs: 1, BatchSize: 4, Optimizer: "sgd", LearningRate: 0.1),
        });
        return new JobRunner().RunAsync(
            spec with { Workload = name, Workers = 2, RunDirectory = folder }, TestContext.Current.CancellationToken);
    }

    private static InMemoryDataset CreateRows(int count)
    {
        using var scope = NewDisposeScope();
        Tensor values = linspace(-1, 1, count);
        return new(values.view(-1, 1), values.gt(0).to(int64));
    }

    private Counter CreateModel()
    {
        var model = new Counter();
        models.Enqueue(model);
        return model;
    }

    private sealed class Counter : nn.Module<Tensor, Tensor>
    {
        private readonly nn.Module<Tensor, Tensor> layer = nn.Linear(1, 2);

        public Counter()
            : base(nameof(Counter)) => RegisterComponents();

        public long Evaluated { get; private set; }

        public override Tensor forward(Tensor input)
        {
            if (!training) Evaluated += input.shape[0];
            return layer.call(input);
        }
    }
}
