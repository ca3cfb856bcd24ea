using Skein.TestKit;

namespace Skein.Cli.Tests;

public sealed class ColumnSummaryTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-columns-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_program_is_told_that_its_amounts_are_left_out_and_how_to_use_them()
    {
        TrainSummary run = await TrainAsync(new() { Target = "sold", Model = "trees", GroupColumn = "shop", Ignore = ["day"] });

        Assert.Equal(["Item category", "Shop group", "Sold target"], Flatten(run.UsedColumns));
        Assert.Equal(["Amount identifier", "Country constant", "Day ignored"], Flatten(run.LeftOutColumns));
        MessageAssert.Names("columns used: …Item (category)…columns left out: …Amount (identifier)…\"Amount:number\"", OneLine(run));
        Assert.Equal(run.LeftOutColumns, TrainSummary.Read(run.RunDirectory)!.LeftOutColumns);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_forecast_lists_its_columns()
    {
        TrainSummary run = await TrainAsync(new()
        {
            Task = "forecast",
            Target = "Sold",
            TimeColumn = "Day",
            GroupColumn = "Shop",
            Horizon = 2,
            Ignore = ["Item"],
        });

        Assert.Equal(["Day time", "Shop group", "Sold target"], Flatten(run.UsedColumns));
        Assert.Equal(["Amount not an input", "Country not an input", "Item ignored"], Flatten(run.LeftOutColumns));
    }

    [Fact]
    public async Task A_recommender_lists_its_columns()
    {
        TrainSummary run = await TrainAsync(new() { Task = "recommend", UserColumn = "Shop", ItemColumn = "Item", Factors = 2 });

        Assert.Equal(["Item item", "Shop user"], Flatten(run.UsedColumns));
        Assert.Equal(["Amount", "Country", "Day", "Sold"], run.LeftOutColumns!.Keys.Order());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_federated_simulation_names_the_columns_that_its_drafted_schema_leaves_out()
    {
        TrainSummary run = await TrainAsync(new() { Target = "Sold", Strategy = "federated", Clients = 2, Rounds = 1 });

        MessageAssert.Names("note: left out 'Amount'", OneLine(run));
    }

    private static string OneLine(TrainSummary run) => run.ForPeople().ReplaceLineEndings(" ");

    private static IEnumerable<string> Flatten(IReadOnlyDictionary<string, string>? columns) =>
        columns!.Select(static column => $"{column.Key} {column.Value}").Order();

    private async Task<TrainSummary> TrainAsync(JobSpec job)
    {
        var random = new Random(1);
        Sale[] sales =
        [
            .. from shop in Enumerable.Range(0, 8)
               from day in Enumerable.Range(0, 30)
               let amount = FormattableString.Invariant($"{random.Next(100, 900_000) / 100m:0.0#}")
               let date = new DateOnly(2024, 1, 1).AddDays(day)
               select new Sale($"shop{shop}", date, $"item{random.Next(20)}", amount, "NL", random.Next(99)),
        ];
        job = job with { RunDirectory = Path.Combine(folder, "run") };
        using TableModel model = await new JobRunner().TrainAsync(sales, job, TestContext.Current.CancellationToken);
        return model.Summary!;
    }

    private sealed record Sale(string Shop, DateOnly Day, string Item, string Amount, string Country, int Sold);
}
