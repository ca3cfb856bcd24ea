using Skein.Training.Optimizers;
using Skein.Training.Strategies.Optimizers;

namespace Skein.Training.Tests;

/// <summary>The division of Muon's work, on the shapes of published models. The comment of OwnedStack quotes the factors.</summary>
public sealed class MuonScheduleTests
{
    // The layers, the width, and the widths of the keys and of the MLP.
    private static readonly Dictionary<string, (int, int, int, int)> Published = new()
    {
        ["Llama-2-7B"] = (32, 4096, 4096, 11008),
        ["Mistral-7B"] = (32, 4096, 1024, 14336),
        ["Qwen2.5-7B"] = (28, 3584, 512, 18944),
    };

    public static MatrixTheoryData<string, bool> Models => new(Published.Keys, [false, true]);

    [Theory]
    [MemberData(nameof(Models))]
    public void The_work_of_a_7B_model_is_divided_in_bounded_memory(string model, bool isBatched)
    {
        (int layers, int width, int keys, int inner) = Published[model];
        MatrixShape[] layer =
        [
            new(width, width), new(keys, width), new(keys, width), new(width, width),
            new(inner, width), new(inner, width), new(width, inner),
        ];
        MatrixShape[] shapes = [.. Enumerable.Repeat(layer, layers).SelectMany(static matrices => matrices)];
        foreach ((int ranks, double minFactor) in ((int, double)[])[(8, 7), (64, 40), (512, 95)])
        {
            OwnedStack[][] rounds = [.. OwnedStack.Schedule(MatrixStack.Group(shapes, ranks, isBatched), ranks)];
            OwnedStack[][] gathers =
                [.. rounds.SelectMany(static all => OwnedStack.SplitIntoExchanges(all, stack => stack.Length, OwnedStack.MaxInExchange))];

            double factor = (double)shapes.Sum(static shape => shape.Cost) / rounds.Sum(round => FindMax(round, shape => shape.Cost));
            TestContext.Current.TestOutputHelper!.WriteLine($"{factor:F1} times on {ranks} ranks");
            Assert.InRange(factor, minFactor, ranks);
            Assert.All(rounds, round => Assert.InRange(sizeof(float) * FindMax(round, static shape => shape.Length), 1, 260 << 20));
            Assert.All(gathers, gather => Assert.InRange(sizeof(float) * Sum(gather, static shape => shape.Length), 1, 1 << 30));
            Assert.Equal(Enumerable.Range(0, shapes.Length), gathers.SelectMany(ListMatrices).Order());
        }

        long FindMax(OwnedStack[] round, Func<MatrixShape, long> measure) =>
            round.GroupBy(static owned => owned.Owner).Max(owned => Sum(owned, measure));

        long Sum(IEnumerable<OwnedStack> stacks, Func<MatrixShape, long> measure) => ListMatrices(stacks).Sum(at => measure(shapes[at]));
    }

    [Fact]
    public void Large_matrices_go_to_each_cpu_one_at_a_time()
    {
        MatrixStack[] stacks = MatrixStack.Group([new(8, 8), .. Enumerable.Repeat(new MatrixShape(1024, 4096), 3)], 2, isBatched: false);
        IEnumerable<string> rounds = OwnedStack.Schedule(stacks, 2)
            .Select(static round => string.Join(' ', round.Select(static one => $"{one.Stack.Indices.Single()}:{one.Owner}")));
        Assert.Equal(["1:0 2:1", "3:0 0:1"], rounds);
    }

    [Theory]
    [InlineData(16, 1, "35")]
    [InlineData(16, 100, "16 19")]
    [InlineData(4, 3, "8 12 15")]
    public void Rounds_for_overlap_begin_with_cheap_matrices_and_keep_the_owners(int ranks, int maxRounds, string sizes)
    {
        MatrixShape attention = new(256, 256), mlp = new(672, 256);
        MatrixShape[] shapes = [.. Enumerable.Repeat(attention, 20), .. Enumerable.Repeat(mlp, 15)];
        OwnedStack[][] whole = [.. OwnedStack.Schedule(MatrixStack.Group(shapes, ranks, isBatched: false), ranks)];

        OwnedStack[][] rounds = OwnedStack.ArrangeForOverlap(whole, maxRounds);

        Assert.Equal(sizes, string.Join(' ', rounds.Select(static round => round.Length)));
        Assert.Equal(whole.SelectMany(static round => round).ToHashSet(), [.. rounds.SelectMany(static round => round)]);
        Assert.All(rounds, static round => Assert.Equal(round.OrderBy(static owned => owned.Owner), round));
        if (maxRounds > 1) Assert.All(rounds[0], owned => Assert.Equal(attention, owned.Stack.Shape));
    }

    private static IEnumerable<int> ListMatrices(IEnumerable<OwnedStack> stacks) => stacks.SelectMany(static owned => owned.Stack.Indices);
}
