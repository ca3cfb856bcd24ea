using Skein.Jobs.Results;

namespace Skein.Cli.Tests.Faults;

/// <summary>Runs every strategy and compressor at two sizes. A rank's costs may grow with the logarithm of the ranks.</summary>
/// <remarks><c>--output detailed</c> prints the costs. <c>GROWTH_TEST_RANKS</c> sets the larger number of ranks, up to 64.</remarks>
[Trait("Tier", "Full")]
[Trait("Duration", "Long")]
public sealed class GrowthTests : IDisposable
{
    // At any size, and mostly buffers. What earlier jobs free late makes the small job's figure too unsteady to compare with.
    private const int MaxHeld = 45;

    // A push and a relay in each of a stage's four steps, and the rank's share of the average.
    private const int MaxPushes = 9;

    private const string DiLoCo = "plain: local-sgd --local-steps 4 --outer diloco --fragments 2";

    // From 4 to 16 the logarithm doubles, while the number of a rank's peers grows fivefold.
    private static readonly int Many = FaultShare.Read("GROWTH_TEST_RANKS") ?? 16;
    private static readonly int Few = Many / 4;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-growth-").FullName;

    public static IEnumerable<TheoryDataRow<string>> Rows => FaultShare.Choose(Cells.Select(NameOf), usually: 1).Union([DiLoCo])
        .Select(static name => new TheoryDataRow<string>(name) { Label = name });

    private static IEnumerable<FaultCell> Cells => FaultCell.All.Where(static cell => cell.Fault == WorkerFault.Killed)
        .Where(static cell => cell.Compression is null || !cell.Variant.MayRefuse.Contains("--compression"));

    public void Dispose()
    {
        Environment.SetEnvironmentVariable(ChoiceLog.FollowVariable, null);
        Directory.Delete(folder, recursive: true);
    }

    [Theory]
    [MemberData(nameof(Rows))]
    public async Task A_ranks_costs_grow_at_most_with_the_logarithm_of_the_ranks(string name)
    {
        Assert.SkipUnless(OperatingSystem.IsLinux(), "reads Linux's counters of sockets and memory");
        FaultCell cell = Cells.Single(one => NameOf(one) == name);
        // The other choices are shares for three workers.
        if (cell.Variant.Strategy == "auto") cell.Variant.ImposeChoice(folder);

        Dictionary<MeasuredStage, RankCost> few = await MeasureAsync(cell, Few);
        Dictionary<MeasuredStage, RankCost> many = await MeasureAsync(cell, Many);

        foreach ((MeasuredStage stage, RankCost cost) in many)
        {
            TestContext.Current.TestOutputHelper?.WriteLine($"{stage,-10} {few[stage]} | {cost}");
        }

        Assert.All(many.Keys, stage => AssertGrowth(cell.Variant, few[stage], many[stage]));
        if (name != DiLoCo) return;
        Assert.InRange(many[MeasuredStage.Checkpoint].Sent, 3, 12);
        Assert.InRange(many[MeasuredStage.Recovery].Sent, 3, 14);
    }

    private static string NameOf(FaultCell cell) => $"{cell.Compression ?? "plain"}: {cell.Variant}";

    private static void AssertGrowth(StrategyVariant variant, RankCost few, RankCost many)
    {
        Assert.InRange(many.Requests, 0, few.Requests + 8);
        // Timing decides how many pushes fall into a stage, so the small job's figure is too unsteady to compare with.
        bool pushes = variant is { Strategy: "gossip", IsAsynchronous: true };
        Assert.InRange(many.Sent, 0, pushes ? MaxPushes + Math.Log2(Many) : (2 * few.Sent) + 2);
        // Rank 0 watches every peer, and up to 64 ranks a group's small all-gathers connect all pairs in both directions.
        int groups = variant.DividesState ? 3 : 1;
        Assert.InRange(many.Sockets, 1, (2 * few.Sockets) + ((1 + (2 * groups)) * (Many - Few)));
        Assert.True(many.Held < MaxHeld, $"a rank holds {many.Held:F1} models");
    }

    private Task<Dictionary<MeasuredStage, RankCost>> MeasureAsync(FaultCell cell, int workers) =>
        new MeasuredJob(cell.Variant, cell.Compression, workers, Path.Combine(folder, $"{workers}")).RunAsync();
}
