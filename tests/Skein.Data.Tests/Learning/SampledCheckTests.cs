using Skein.Data.Preprocessing;

namespace Skein.Data.Tests;

/// <summary>The checks that sample give one verdict below and above their samples' sizes, under names that mean nothing.</summary>
public sealed class SampledCheckTests : TableTest
{
    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("rare groups", "--group-column t")]
    [InlineData("rare amounts", "--group-column t")]
    [InlineData("numbered groups", "--group-column t")]
    [InlineData("long keys", "--group-column t")]
    [InlineData("large groups", "--group-column t")]
    [InlineData("few subjects", "--group-column t")]
    [InlineData("weak groups", "--group-column t")]
    [InlineData("weak numbered groups", "--group-column t")]
    [InlineData("weak kinds", null)]
    [InlineData("mostly zero", null)]
    [InlineData("births", null)]
    [InlineData("decades", "--time-column t")]
    [InlineData("elapsed seconds", "--time-column t")]
    [InlineData("shuffled steps", "--time-column t")]
    [InlineData("row numbers", null)]
    [InlineData("unrelated groups", null)]
    [InlineData("temperature", null)]
    [InlineData("short episodes", "--time-column t")]
    [InlineData("counter", "--time-column t")]
    [InlineData("months", "--time-column t")]
    [InlineData("rare leak", "--ignore t")]
    [InlineData("rare filling", "--ignore t")]
    [InlineData("sum", "--ignore t,x")]
    public void The_verdict_depends_neither_on_the_size_nor_on_the_ranks_and_files(string kind, string? advice)
    {
        string[] expected = advice is null ? [] : [advice];

        Assert.Equal(expected, Advise(WriteTable(kind, rows: 10_000, files: 1), ReadingGroup.Alone));
        string large = WriteTable(kind, rows: 60_000, files: 5);
        Assert.All(ThreadGroup.Run(2, group => Advise(large, group)), found => Assert.Equal(expected, found));
    }

    [Fact]
    public void Leaking_columns_share_one_warning()
    {
        string path = Write("a,b,x,y\n" + string.Concat(Enumerable.Range(0, 300).Select(CreateRow)));

        Assert.Equal(["--ignore a,b"], Advise(path, ReadingGroup.Alone));

        static string CreateRow(int row) => $"a{row % 2},b{row % 2},{Draw(row, 1)},{row % 2}\n";
    }

    [Fact]
    public void Duplicate_rows_are_no_groups()
    {
        string path = Write("t,x,y\n" + string.Concat(Enumerable.Range(0, 900).Select(static row => CreateRow(row % 300))));

        Assert.DoesNotContain("--group-column t", Advise(path, ReadingGroup.Alone));

        static string CreateRow(int row) => $"c{row},{Draw(row, 1)},{Draw(row, 2)}\n";
    }

    private static double Draw(int key, int stream) => ValidationSplit.Mix((ulong)((8 * key) + stream)) % 1_000_000 / 1e6;

    private static Table OpenAsJob(string path) => Table.Open(path, new TableOptions().Under(DataRuleSet.Latest));

    private static string[] Advise(string path, ReadingGroup ranks) =>
    [
        .. from notice in new PreparedTable(OpenAsJob(path), new("y") { Group = ranks }).Findings
           where notice.Code.EndsWith("-leakage", StringComparison.Ordinal)
           select notice.Text.Split("pass ")[^1],
    ];

    private static string CreateCells(string kind, int row, int rows)
    {
        int customer = row % (rows / 3);
        double noise = Draw(row, 1);
        // At any size, 120 rows are rare.
        bool isRareRow = row % (rows / 120) == 0;
        bool isRareCustomer = customer % (rows / 120) == 0 && noise < 0.8;
        return kind switch
        {
            "rare groups" => $"c{customer},{isRareCustomer}",
            "rare amounts" => $"c{customer},{(isRareCustomer ? 1 + noise : 0)}",
            "numbered groups" => $"{row / 3},{Draw(row / 3, 2) + noise}",
            "long keys" => $"{1_582_218_195_625_938_945 + customer},{Draw(customer, 2) + noise}",
            "large groups" => $"c{row % 50},{(2 * Draw(row % 50, 2)) + noise}",
            "few subjects" => $"c{10 * row / rows},{(3 * Draw(10 * row / rows, 2)) + noise}",
            // These groups explain a tenth of the variance.
            "weak groups" => $"c{row % 500},{Draw(row % 500, 2) + (3 * noise)}",
            "weak numbered groups" => $"{row % 500},{Draw(row % 500, 2) + (3 * noise)}",
            "weak kinds" => $"{"abcdefgh"[(row % 8)..]}{row % 200},{Draw(row % 200, 2) + (3 * noise)}",
            "mostly zero" => row % 2 == 0 ? $"0,{noise}" : $"{1 + (int)(255 * Draw(row, 2))},{0.7 + noise}",
            "births" => $"{DateTime.UnixEpoch.AddDays(15_000 * Draw(row, 2)):yyyy-MM-dd},{Draw(row, 2) + noise}",
            "decades" => $"{DateTime.UnixEpoch.AddDays(15_000.0 * row / rows):yyyy-MM-dd},{((double)row / rows) + noise}",
            "elapsed seconds" => $"{row + Draw(row, 2)},{((double)row / rows) + noise}",
            "shuffled steps" => $"{(int)(700 * Draw(row, 2))},{Draw(row, 2) + noise}",
            "row numbers" => $"{row},{((double)row / rows) + noise}",
            "unrelated groups" => $"c{customer},{noise < 0.002}",
            "temperature" => $"{200 + (int)(120 * Draw(row, 2))},{Draw(row, 2) + noise}",
            "short episodes" => $"{1_700_000_000 + (60 * row)},{Draw(row / 8, 2) + noise}",
            "counter" => $"{row / 20},{((double)row / rows) + noise}",
            "months" => $"2024-{1 + (row % 12):00},{(row % 12 / 12.0) + noise}",
            "rare leak" => $"{noise + (isRareRow ? 2 : 0)},{isRareRow}",
            "rare filling" => $"{(isRareRow && noise < 0.7 ? noise : null)},{(isRareRow ? 1 + Draw(row, 2) : 0)}",
            _ => $"{noise},{noise + Draw(row, 3)}",
        };
    }

    private string WriteTable(string kind, int rows, int files)
    {
        string folder = Directory.CreateDirectory(Path.Join(Folder, $"{rows}")).FullName;
        IEnumerable<string> lines = Enumerable.Range(0, rows).Select(row => $"{CreateCells(kind, row, rows)},{Draw(row, 3)},{row % 2}");
        foreach ((int file, string[] part) in lines.Chunk(rows / files).Index())
        {
            File.WriteAllLines(Path.Join(folder, $"{file}.csv"), ["t,y,x,z", .. part]);
        }

        return folder;
    }
}
