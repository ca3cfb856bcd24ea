using Skein.Data.Preprocessing;
using Skein.Data.Storage;
using Skein.TestKit;

namespace Skein.Data.Tests;

public sealed class LeakageTests : TableTest
{
    private readonly Random random = new(1);

    [Theory]
    [InlineData("boat{0}", "", 0.95, 0.01, true)]
    [InlineData("{0}.5", "", 0.3, 0, true)]
    [InlineData("{0}.5", "0", 0.8, 0.005, true)]
    [InlineData("2024-03-1{0}", "1900-01-01", 0.8, 0, true)]
    [InlineData("reason{0}", "open", 0.8, 0, true)]
    [InlineData("{0}.5", "", 0.8, 0.2, false)]
    [InlineData("yes", "no", 0.7, 0.01, false)]
    [Trait("Tier", "Full")]
    public void A_column_that_is_filled_for_one_outcome_is_named(string filled, string empty, double share, double others, bool isLeak)
    {
        foreach (bool isAmount in (bool[])[false, true])
        {
            string[] ignored = LeaksOf("age,late,y", row =>
                $"{Amount()},{(random.NextDouble() < (row % 3 == 0 ? share : others) ? filled.Replace("{0}", $"{row % 7}") : empty)},"
                + (row % 3 != 0 ? 0 : isAmount ? Amount() : 1));

            Assert.Equal(isLeak ? ["late"] : [], ignored);
        }
    }

    [Theory]
    [InlineData("sum", "a,b,c")]
    [InlineData("difference", "a,near")]
    [InlineData("weighted", "a,b")]
    [InlineData("product", "a,b")]
    [InlineData("ratio", "b,c")]
    [InlineData("fee", "a,b")]
    [InlineData("optional", "a,tip")]
    [InlineData("noisy", null)]
    [Trait("Tier", "Full")]
    public void The_columns_of_a_formula_for_the_target_are_named(string formula, string? expected)
    {
        string[] ignored = LeaksOf("a,b,c,kind,near,tip,y", row =>
        {
            (double a, double b, double c, double? tip) = (Amount(), Amount(), Amount(), row % 2 == 0 ? Amount() : null);
            double near = a + (Amount() / 100), y = formula switch
            {
                "sum" => a + b + c,
                "difference" => near - a,
                "weighted" => Math.Round((0.4 * a) + (0.6 * b), 1),
                "product" => Math.Round(a * b, 2),
                "ratio" => b / c,
                "fee" => a + b + (row % 3 * 0.5),
                "optional" => a + (tip ?? 0),
                _ => Math.Round(a + b + (Amount() / 20), 2),
            };
            return $"{a},{b},{c},k{row % 5},{near},{tip},{y}";
        });

        Assert.Equal(expected, ignored.SingleOrDefault());
    }

    [Theory]
    [InlineData("species")]
    [InlineData("island")]
    [InlineData("sex")]
    public void The_penguins_have_no_leak(string target)
    {
        var penguins = Table.Open(Repository.PathOf("data/penguins.csv"), new() { SkipBadRows = true });

        Assert.All(Enumerable.Range(0, 5), seed => Assert.Empty(new PreparedTable(penguins, new(target) { Seed = seed }).Warnings));
    }

    [Theory]
    [InlineData("north", "east", "west", false)]
    [InlineData("4", "6", "8", false)]
    [InlineData("Pending", "price", "moved", true)]
    [InlineData("0", "1", "2", true)]
    [Trait("Tier", "Full")]
    public void One_of_a_few_values_counts_as_empty_only_if_it_looks_so(string usual, string second, string third, bool isLeak)
    {
        string[] values = [usual, second, third];

        string[] ignored = LeaksOf("age,kind,y", row => $"{Amount()},{(row % 2 == 0 ? usual : values[row % 3])},{row % 2}");

        Assert.Equal(isLeak ? ["kind"] : [], ignored);
    }

    [Fact]
    public void The_only_input_is_not_to_be_ignored()
    {
        string path = Write("x,y\n" + string.Concat(Enumerable.Range(0, 200).Select(static row => $"{200 - row}.5,{row / 100}\n")));

        string warning = Assert.Single(new PreparedTable(Table.Open(path), new("y")).Warnings);

        Assert.Contains("target leakage", warning, StringComparison.Ordinal);
        Assert.DoesNotContain("--ignore", warning, StringComparison.Ordinal);
    }

    private double Amount() => random.Next(1000, 9000) / 100.0;

    // The values of --ignore that the warnings suggest, which must not depend on the number of ranks.
    private string[] LeaksOf(string header, Func<int, string> row)
    {
        string file = Path.Combine(Folder, "rows.csv");
        File.WriteAllLines(file, [header, .. Enumerable.Range(0, 900).Select(row)]);
        string[] alone = Find(ReadingGroup.Alone);
        Assert.All(ThreadGroup.Run(3, Find), found => Assert.Equal(alone, found));
        return alone;

        string[] Find(ReadingGroup group) => [.. new PreparedTable(Table.Open(file), new("y") { Group = group }).Findings
            .Where(static notice => notice.Code == "target-leakage").Select(static notice => notice.Text.Split("--ignore ")[1])];
    }
}
