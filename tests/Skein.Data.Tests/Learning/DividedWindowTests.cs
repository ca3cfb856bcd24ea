using Skein.Data.Preprocessing.Driver;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Data.Storage;
using Skein.Preprocessing.Series;

namespace Skein.Data.Tests;

public sealed class DividedWindowTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-divided-window-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(3, 200, 4, 5, true, false)]
    [InlineData(5, 60, 1, 40, true, false)]
    [InlineData(5, 3, 1, 2, true, false)]
    [InlineData(3, 90, 2, 7, false, false)]
    [InlineData(4, 90, 3, 1, true, true)]
    [InlineData(4, 90, 2, 7, false, true)]
    [Trait("Tier", "Full")]
    public void A_share_has_the_windows_of_the_whole_table(int ranks, int count, int series, int size, bool hasTime, bool isLocal)
    {
        var random = new Random(count);
        (int Series, int Time, int Value)[] rows = [.. Enumerable.Range(0, count).Select(n => (n % series, n / series, random.Next(99)))];
        if (hasTime) random.Shuffle(rows);
        string[] lines = [.. rows.Select(static row => $"s{row.Series},{row.Time},{row.Value}")];
        string[] files = [Write("a.csv", ["s0,1000,bad", .. lines[..(count / 3)]]), Write("b.csv", lines[(count / 3)..])];
        var window = new SeriesWindow(size, ["value"], [WindowStatistic.Mean], "series", hasTime ? new("time") : null);

        double[][] shares = ThreadGroup.Run(ranks, Read, ranksPerHost: isLocal ? 2 : null);

        IEnumerable<double> expected = rows.Select(own =>
            rows.Where(row => row.Series == own.Series && row.Time <= own.Time && row.Time > own.Time - size).Average(row => row.Value));
        Assert.Equal(expected, shares.SelectMany(static share => share), static (a, b) => Math.Abs(a - b) < 1e-9);

        double[] Read(ReadingGroup group) =>
        [
            .. Table.Open(isLocal ? files[group.Rank / 2] : folder, new() { Window = window, SkipBadRows = true }).ShareOf(group)
                .Read(new("value", ColumnKind.Number), new($"value_mean_{size}", ColumnKind.Number))
                .SelectMany(static batch => batch[1].Numbers.ToArray()),
        ];
    }

    [Fact]
    public void A_time_that_two_ranks_have_read_is_refused_with_both_lines()
    {
        string file = Write("a.csv", [.. Enumerable.Range(0, 39).Select(static time => $"pump,{time},1"), "pump,9,1"]);
        var options = new TableOptions { Window = new(3, ["value"], [WindowStatistic.Mean], "series", new("time")) };

        string[] errors = ThreadGroup.Run(
            4, group => Assert.Throws<InvalidDataException>(() => Table.Open(file, options).ShareOf(group)).Message);

        Assert.All(errors, static error => Assert.Matches("line 41: .* time 9 in the series 'pump', as in .*line 11;", error));
    }

    [Theory]
    [InlineData(0, null)]
    [InlineData(1, "time")]
    public void Ranks_agree_whether_the_time_is_the_age_of_each_series(int lastStart, string? splitBy)
    {
        string file = Write("a.csv", from series in Enumerable.Range(0, 5)
                                     from time in Enumerable.Range(series == 4 ? lastStart : 0, 10 + series)
                                     select $"s{series},{time},{time * 0.37}");
        var plan = new TablePlan(new(Table.NoTarget) { Group = "series", Time = "time" }) { Window = 3 };

        string?[] chosen = ThreadGroup.Run(
            3, group => TablePreparation.Run(plan, new(Table.Open(file)), [new WindowInputStage(), new WindowStage()], group).Roles.Time);

        Assert.All(chosen, column => Assert.Equal(splitBy, column));
    }

    private string Write(string name, IEnumerable<string> lines)
    {
        string path = Path.Combine(folder, name);
        File.WriteAllLines(path, ["series,time,value", .. lines]);
        return path;
    }
}
