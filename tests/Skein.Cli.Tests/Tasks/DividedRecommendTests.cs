using Skein.Collectives;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Workloads.Recommending;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>A recommender on more users, items and rows than one sum or one round holds.</summary>
[Trait("Tier", "Full")]
public sealed class DividedRecommendTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-divided-recommend-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(2, 5)]
    [InlineData(3, 35)]
    [InlineData(7, 8)]
    [Trait("Kind", "Numeric")]
    public void Popular_and_rare_items_get_the_dense_solution_with_the_same_bits_on_any_ranks(int ranks, int width)
    {
        const int Users = 3000, Items = 6000;
        var random = new Random(1);
        var constants = new AlsConstants(width, Confidence: 3, Penalty: 2, TypicalWeight: 1);
        Identifier[] users = [.. Enumerable.Range(0, Users).Select(static user => Identifier.Of($"u{user}")).Order()];
        Cell[][] histories = Array.ConvertAll(users, _ => Enumerable.Range(0, 12).Select(_ => (int)Math.Pow(Items, random.NextDouble()))
            .Distinct().Select(item => new Cell(random.Next(4), item)).ToArray());
        var rows = SparseRows.Of([.. histories.Select(static cells => cells.Length)], [.. histories.SelectMany(static cells => cells)]);
        float[] vectors = [.. Enumerable.Range(0, Users * width).Select(_ => random.NextSingle() - 0.3f)], alone = [];

        Ranks.Run(1, TransportKind.InProcess, group => alone = Solve(group));
        Ranks.Run(ranks, TransportKind.InProcess, group => Assert.True(Solve(group).SequenceEqual(alone)));

        using var scope = NewDisposeScope();
        Tensor x = tensor(vectors, [Users, width]).to(float64);
        foreach (int item in (int[])[0, 1, 9, 80, 700])
        {
            Tensor weights = tensor(Array.ConvertAll(histories, cells => cells.Sum(cell => cell.Index == item ? cell.Weight : 0.0)));
            Tensor weighted = x.t() * (1 + (3 * (1 + weights).log2()));
            Tensor expected = linalg.solve(weighted.mm(x) + (2 * eye(width, dtype: float64)), weighted.mv((weights > 0).to(float64)));
            Assert.InRange((expected - tensor(alone, [Items, width])[item]).abs().max().item<double>(), 0, 1e-5);
        }

        float[] Solve(ProcessGroup group)
        {
            InteractionShard own = new InteractionShard(users, rows, rows, rows, null).ShareOf(SharedReading.Of(group));
            var items = new float[Items * width];
            new ItemSolver(group, own.Users, own.Training, (Items, width), new())
                .Solve(vectors[(Array.IndexOf(users, own.Users[0]) * width)..], constants, items);
            return items;
        }
    }

    [Theory]
    [InlineData(false, false)]
    [InlineData(true, true)]
    public void Each_rank_keeps_only_its_users_and_all_split_as_one_process_does(bool isLocal, bool hasTestData)
    {
        var random = new Random(1);
        string[] hosts = [Write("a.csv", 90_000), Write("b.csv", 500), Write("c.csv", 9_000)];
        var options = new TaskOptions
        {
            Data = Path.Combine(folder, "?.csv"),
            TestData = hasTestData ? Write("later.csv", 700) : null,
            ValidationMetrics = true,
            UserColumn = "user",
            ItemColumn = "item",
            Target = "count",
            TimeColumn = "time",
            SkipBadRows = true,
        };

        InteractionLog whole = RecommendTask.Open(options).Log;
        InteractionLog[] logs = ThreadGroup.Run(
            3, group => RecommendTask.Open(options with { Group = group, Data = isLocal ? hosts[group.Rank] : options.Data }).Log,
            ranksPerHost: isLocal ? 1 : null);

        Assert.Equal((99_500, hasTestData ? 4 : 3, 3000), (whole.Rows, whole.Skipped, whole.Shard.Users.Length));
        Assert.All(logs, static log => Assert.InRange(log.Shard.Users.Length, 900, 1100));
        Assert.All(logs, log => Assert.Equal(Totals(whole), Totals(log)));
        Assert.True(Pairs(whole).SequenceEqual(logs.SelectMany(Pairs)));

        string Write(string name, int rows) => TaskSamples.Lines(folder, name,
        [
            "user,item,count,time",
            .. Enumerable.Range(0, rows)
                .Select(_ => $"u{random.Next(3000)},i{random.Next(rows / 99)},{random.NextSingle()},{random.Next()}"),
            "u1,i1,-1,0",
        ]);

        static object Totals(InteractionLog log) =>
            (log.Rows, log.TestRows, log.Skipped, log.Checksum, log.Latest, log.TypicalWeight, string.Join(' ', log.Items));

        static IEnumerable<(Identifier, int, Cell)> Pairs(InteractionLog log) =>
            from user in log.Shard.Users.Index()
            from side in new[] { log.Shard.Training, log.Shard.HeldOut, log.Shard.Test }.Index()
            from cell in side.Item[user.Index].ToArray()
            select (user.Item, side.Index, cell);
    }

    [Fact]
    public void A_new_rank_of_an_elastic_job_receives_a_state_of_over_64_MiB()
    {
        var state = new byte[65 << 20];
        (state[0], state[^1]) = (1, 2);

        Ranks.Run(2, TransportKind.InProcess, group =>
        {
            var local = group.Rank == 1 ? new LearnerState(state, 2, [0.5f, 0.25f]).ToSnapshot().Read() : [];
            var received = LearnerState.Read(Training.Elastic.SurvivingState.Exchange(group, local, 2)!);
            Assert.True(received.Bytes.SequenceEqual(state));
            Assert.True(received is { Step: 2, Losses: [0.5f, 0.25f] });
        });
    }

    [Fact]
    public void Every_rank_names_the_line_of_a_bad_row_in_the_last_share()
    {
        string data = TaskSamples.Lines(folder, "a.csv", ["user,item", .. Enumerable.Range(0, 98).Select(static n => $"u{n},{n}"), "u,"]);
        var options = new TaskOptions { Data = data, UserColumn = "user", ItemColumn = "item" };

        string[] errors = ThreadGroup.Run(
            3, group => Assert.Throws<InvalidDataException>(() => RecommendTask.Open(options with { Group = group })).Message);

        Assert.All(errors, static error => MessageAssert.Names("a.csv, line 100, column 'item'", error));
    }
}
