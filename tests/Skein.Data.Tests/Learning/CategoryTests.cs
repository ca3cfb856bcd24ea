using Skein.Core.Notices;
using Skein.Data.Preprocessing.Driver;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Storage;

namespace Skein.Data.Tests;

/// <summary>Categories with more values than a model keeps, against counting them all.</summary>
public sealed class CategoryTests : TableTest
{
    [Theory]
    [InlineData(1, 1 << 20, 100)]
    [InlineData(1, 20_000, 100)]
    [InlineData(3, 20_000, 100)]
    [InlineData(5, 20_000, 3)]
    [InlineData(3, 20_000, 10_000)]
    [Trait("Tier", "Full")]
    public void A_tally_finds_the_most_frequent_values_in_any_memory_on_any_ranks(int ranks, int memory, int limit)
    {
        var random = new Random(1);
        string[] rows = [.. Enumerable.Range(0, 9000).Select(_ => random.Next(50) == 0 ? "" : $"é{random.Next(random.Next(4000))}")];
        CountedValue[] all = CountAll(rows);

        FrequentValues[] results = ThreadGroup.Run(ranks, group =>
        {
            using var tally = new CategoryTally(new("shop", ColumnType.Category), memory);
            // The last rank has no rows.
            foreach (string value in rows.Where((_, row) => row % Math.Max(1, ranks - 1) == group.Rank)) tally.Add(value, 1);
            return tally.Finish(group, limit, memory);
        });

        Assert.All(results, result => Assert.Equal(all.Take(limit), result.Values));
        Assert.All(results, result => Assert.Equal(all.Length, result.Distinct));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(1, 70_000, 50_000, Traits = ["Duration", "Long"])]
    [InlineData(2, 42_000, 125_000)]
    public void Values_with_few_rows_are_kept_beside_a_long_tail(int ranks, int repeated, int tail)
    {
        // Each has less than one in 65,536 of the rows. Only the longer tail overflows the bounded counter.
        IEnumerable<string> shops =
            Enumerable.Range(0, (3 * repeated) + tail).Select(row => $"s{(row < tail ? -row - 1 : row % repeated)}");
        string path = Write(string.Join('\n', shops.Select(static (shop, row) => $"{shop},{row}.5,{row % 7}.5").Prepend("shop,x,y")));
        var plan = new TablePlan(new("y") { Types = new Dictionary<string, ColumnType> { ["shop"] = ColumnType.Category } });

        TableDraft[] drafts = ThreadGroup.Run(ranks, group => Prepare(plan, group));

        string[] training = [.. drafts.SelectMany(static draft => draft.Get<List<string>>())];
        CountedValue[] all = CountAll(training), kept = all[..20_000];
        string note = $"column 'shop' has {all.Length:N0} distinct values: the 20,000 most frequent are kept, and the others, which "
            + $"hold {100.0 * all[20_000..].Sum(static one => one.Count) / training.Length:0.##}% of the training rows, count as unknown";
        foreach (TableDraft draft in drafts)
        {
            Assert.Equal(kept.Select(static one => one.Value), draft.Preprocessor.Columns.OfType<CategoryEncoder>().Single().Values);
            Assert.Contains(new(NoticeCode.UnseenValues, note), draft.Notices);
        }

        if (ranks > 1) return;
        TableDraft earlier = Prepare(plan with { Rules = new(4) }, ReadingGroup.Alone);
        Assert.Empty(earlier.Preprocessor.Columns.OfType<CategoryEncoder>());

        TableDraft Prepare(TablePlan chosen, ReadingGroup group) =>
            TablePreparation.Run(chosen, new(Table.Open(path)), [.. chosen.Stages.Splitting, .. chosen.Stages.Fitting, new Shops()], group);
    }

    private static CountedValue[] CountAll(string[] rows) =>
    [
        .. rows.CountBy(static value => value).OrderByDescending(static one => one.Value)
            .ThenBy(static one => one.Key, StringComparer.Ordinal).Select(static one => new CountedValue(one.Key, one.Value)),
    ];

    /// <summary>Lists the shops of this rank's training rows.</summary>
    private sealed class Shops : StatisticStage<Shops.Collector>
    {
        public override TablePass Pass => TablePass.Training;

        protected override IEnumerable<Collector> CreateStatistics(TableDraft draft) => [new()];

        protected override void Apply(TableDraft draft, Collector[] statistics) => draft.Set(statistics[0].Values);

        internal sealed class Collector : IRowCollector
        {
            public IReadOnlyList<ColumnSpec> Columns => [new("shop", ColumnKind.Text)];

            public List<string> Values { get; } = [];

            public void Add(RowBatch rows)
            {
                foreach (int row in rows.Split.TrainingRows) Values.Add(rows[0].Texts[row]!);
            }
        }
    }
}
