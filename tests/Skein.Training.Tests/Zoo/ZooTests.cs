using System.Collections.Concurrent;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.TestKit;
using Skein.Training.Strategies.Auto;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Zoo;

/// <summary>Every model and loop of the zoo equals plain TorchSharp under every strategy, or is refused with a remedy.</summary>
[Trait("Tier", "Full")]
public sealed class ZooTests
{
    private const string WithTrainer = "Trainer", WithLoop = "loop";
    private const string Pipelines = "pipeline, pipeline+ddp", Stage3 = "zero3, zero3 by block, tensor+zero3";
    private const string Unfrozen = "'middle.up.weight'";
    private const int TimeoutSeconds = 60;

    /// <summary>The cells that are refused; the first row that matches applies. All other cells must be equal.</summary>
    private static readonly Refusal[] Refusals =
    [
        new(Pipelines, "module list, masks, in-batch negatives, two optimizers", null, "cannot split a", "ILayeredModel"),
        new(Pipelines, null, WithLoop, "' is on another pipeline stage", "Trainer.FitAsync"),
        new(Pipelines, "weight penalty, gradient penalty, gradient penalty with batch norm", null, "PipelineParallel", "non-generic"),
        new("tensor, tensor+zero3", "typed fields", null, "'middle.up'", "nn.Module<Tensor, Tensor>"),
        new("zero3 by block", "weight penalty", WithLoop, "'middle.up.weight'", "ShardedOptions.Units"),
        new(Stage3, "weight penalty", null, "'first.weight'", "ShardedOptions.Units"),
        new(Stage3, "clamping", null, "'first.weight'", "GatherParameters"),
        new("zero1, zero2, zero3, tensor+zero3", "two optimizers", null, "the optimizer is empty", "ShardedOptions.Units"),
        new("overlap", "two backward passes", null, "'head.bias'", "NoSync()"),
        new("servers", "two optimizers", null, "'generator.up.weight'", "add it to the optimizer"),
        new("servers", "clamping", null, "'first.weight'", "between two fits"),
        new($"ddp, overlap, zero1, zero2, {Stage3}, {Pipelines}, tensor, auto, local", "unfreezing", null, Unfrozen, "between two fits"),
        new("servers", "unfreezing", WithTrainer, Unfrozen, "between two fits"),
        new("gossip", "unfreezing", WithLoop, Unfrozen, "strategy.Attach(model)"),
    ];

    public static TheoryData<string> Kinds => [.. ZooStrategy.All.Select(static kind => kind.Name)];

    // Each of these nests strategies that have their own rows.
    public static TheoryData<string> NestedKinds => ["tensor+zero3", "pipeline+ddp", "auto"];

    public static TheoryData<string> PlainKinds =>
        [.. ZooStrategy.All.Select(static kind => kind.Name).Except(NestedKinds.Select(static row => row.Data))];

    [Theory]
    [MemberData(nameof(PlainKinds))]
    [MemberData(nameof(NestedKinds), Traits = ["Duration", "Long"])]
    public Task Each_case_equals_plain_TorchSharp_or_is_refused(string strategy) => CheckAsync(strategy, isPrimary: true);

    [Theory]
    [MemberData(nameof(Kinds))]
    [Trait("Duration", "Long")]
    public Task Each_case_does_so_with_its_other_driver_or_number_of_ranks(string strategy) => CheckAsync(strategy, isPrimary: false);

    [Fact]
    public void The_support_matrix_has_the_remedy_of_every_refusal()
    {
        string section = File.ReadAllText(Repository.PathOf("docs/reference/support-matrix.md")).Split("\n## Your own models\n")[1];
        Assert.All(Refusals, refusal => Assert.Contains(refusal.Remedy, section.Split("\n## ")[0], StringComparison.Ordinal));
    }

    private static async Task CheckAsync(string strategy, bool isPrimary)
    {
        var faults = new ConcurrentBag<string>();
        IEnumerable<Cell> cells = ListCells(strategy).Where(cell => cell.IsPrimary == isPrimary);
        // The ranks of one cell mostly wait for each other, and none draws from the global generator.
        await Parallel.ForEachAsync(cells, new ParallelOptions { MaxDegreeOfParallelism = 3 }, async (cell, _) =>
        {
            StrategyCheckResult result = await RunAsync(cell.Training, cell.Ranks);
            string name = cell.Training.Case.Name;
            string driver = cell.Training.UsesTrainer ? WithTrainer : WithLoop;
            Refusal? refusal = Refusals.FirstOrDefault(row => row.Covers(strategy, name, driver));
            bool isExpected = refusal?.Explains(result) ?? result.Verdict == StrategyVerdict.Equal;
            if (!isExpected) faults.Add($"{name}, {driver}, {cell.Ranks} ranks: {result}");
        });
        Assert.True(faults.IsEmpty, string.Join('\n', faults.Order(StringComparer.Ordinal)));
    }

    private static IEnumerable<Cell> ListCells(string strategy)
    {
        (int column, ZooStrategy kind) = ZooStrategy.All.Index().Single(entry => entry.Item.Name == strategy);
        foreach ((int row, ZooCase one) in ZooCases.All.Index())
        {
            if (kind.AveragesModels && one.ReadsWords) continue;
            bool[] drivers = one.Loop is null ? [true, false] : [false];
            bool hasRefusalOfOneDriver = Refusals.Any(
                refusal => refusal.Driver is not null && refusal.Covers(strategy, one.Name, refusal.Driver));
            // Along a row or a column, every four cells have both drivers with both numbers of ranks.
            int primaryTurn = (row + column) / 2 % drivers.Length;
            foreach ((int turn, bool usesTrainer) in drivers.Index())
            {
                // To halve the time, the trainer and the loop take turns with the numbers of ranks, unless those are the case's point.
                bool triesAllSizes = one.HasLastBatchesOfEverySize || drivers.Length == 1;
                int ranksInTurn = kind.Ranks[(row + column + turn) % kind.Ranks.Length];
                int[] sizes = triesAllSizes ? kind.Ranks : [ranksInTurn];
                foreach (int ranks in sizes)
                {
                    bool isPrimary = hasRefusalOfOneDriver || (turn == primaryTurn && ranks == ranksInTurn);
                    yield return new Cell(new ZooTraining(one, kind, usesTrainer), ranks, isPrimary);
                }
            }
        }
    }

    private static async Task<StrategyCheckResult> RunAsync(ZooTraining training, int ranks)
    {
        await using TestServers? servers = training.Kind.Create is null ? await StartServersAsync(training, ranks) : null;
        return await StrategyCheck.RunAsync(
            training.Kind.ShapeOf(ranks), training.Kind.Create ?? JoinServers, training.Case.CreateModel, TrainAsync,
            new StrategyCheckOptions { Timeout = TimeSpan.FromSeconds(TimeoutSeconds) });

        Strategy JoinServers(DeviceMesh mesh, nn.Module model) =>
            ParameterServerStrategy.JoinAsync(servers!.Options(mesh[MeshShape.Data].Rank)).Block();

        async Task TrainAsync(nn.Module model, Strategy strategy, ProcessGroup group)
        {
            // The truth is plain TorchSharp, so that a fault which all strategies share cannot hide.
            if (strategy is SingleProcess)
            {
                training.RunLoop(model, strategy: null, group: null);
                return;
            }

            // The check passes over a lossy method that took no step. To save time, only int8 and local steps run, on two ranks.
            SyncMethod method = SyncMethod.Parse(strategy.Choices.Proposal!.Value!);
            if (!method.IsExact && (ranks > 2 || method.Compression == SyncMethod.Qsgd)) return;

            SyncBatchNorm.Convert(model, group);
            int microBatches = ranks % 2 == 0 && !training.Case.CouplesRows ? 2 : 1;
            if (training.UsesTrainer) await training.FitAsync(model, strategy, group, microBatches);
            else training.RunLoop(model, strategy, group);
        }
    }

    private static Task<TestServers> StartServersAsync(ZooTraining training, int workers) => TestServers.StartAsync(new JobSettings
    {
        Servers = 1,
        Workers = workers,
        Consistency = "bsp",
        Optimizer = ServerOptimizerOptions.Parse(training.HasMomentum ? "momentum,weight-decay=0.01" : "sgd"),
        TimeoutSeconds = TimeoutSeconds,
    });

    /// <summary>One training on a number of ranks. Every case has a primary cell under every strategy.</summary>
    private sealed record Cell(ZooTraining Training, int Ranks, bool IsPrimary);

    /// <param name="Strategies">The strategies' names, separated by commas.</param>
    /// <param name="Cases">The cases' names, separated by commas; null for all.</param>
    /// <param name="Driver">The trainer or the custom loop; null for both.</param>
    /// <param name="Subject">The text in the message that names the parameter, the layer or the class.</param>
    /// <param name="Remedy">The text in the message, and in the support matrix, that names the remedy.</param>
    private sealed record Refusal(string Strategies, string? Cases, string? Driver, string Subject, string Remedy)
    {
        public bool Covers(string strategy, string name, string driver) =>
            Lists(Strategies, strategy) && Lists(Cases, name) && Lists(Driver, driver);

        public bool Explains(StrategyCheckResult result) => result.Error?.Message is { } message
            && message.Contains(Subject, StringComparison.Ordinal) && message.Contains(Remedy, StringComparison.Ordinal);

        private static bool Lists(string? names, string name) => names?.Split(", ").Contains(name) ?? true;
    }
}
