using System.ComponentModel.DataAnnotations.Schema;
using Skein.TestKit;

namespace Skein.Cli.Tests;

public sealed partial class MappedTypeTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-mapped-").FullName;

    private enum Level { None, VeryHigh }

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Every_type_is_read_back_as_it_was_written()
    {
        await CheckAsync<long?>(long.MinValue, long.MaxValue, null, 7);
        await CheckAsync(ulong.MaxValue, 0UL);
        await CheckAsync<decimal?>(19.99m, -1234567890123456789.123456789m, 0.000000000000000001m, 0, null);
        await CheckAsync(19.99m, -0.07m, 999999999999999m);
        await CheckAsync<float?>(0.1f, null);
        await CheckAsync(Math.PI, double.NaN, double.NegativeInfinity);
        await CheckAsync<bool?>(true, null, false);
        await CheckAsync("007", null, "NA", "Zoë 😀");
        await CheckAsync<Level?>(Level.None, null, Level.VeryHigh);
        await CheckAsync(Guid.AllBitsSet);
        await CheckAsync<DateOnly?>(new(1969, 12, 31), DateOnly.MaxValue, null);
        await CheckAsync<DateTime?>(new(2024, 2, 29, 23, 59, 59, 999, 999), DateTime.MinValue, null);
        await CheckAsync(new DateTimeOffset(2024, 1, 1, 0, 30, 0, TimeSpan.FromHours(2)));
        await CheckAsync(TimeSpan.FromMicroseconds(-1), TimeSpan.FromDays(400));
        await CheckAsync(new TimeOnly(14, 35, 7));
        await CheckAsync<float[]?>([0.1f, float.NaN], null, [3]);

        async Task CheckAsync<T>(params T[] values)
        {
            string mapped = await WriteAsync(values.Select(static value => new { Value = value }));
            Assert.Equal(values, (await ReadAsync<Cell<T>>(mapped)).Select(static cell => cell.Value));
        }
    }

    [Theory]
    [InlineData(200, null)]
    [InlineData(200, "none")]
    [InlineData(5000, null)]
    [Trait("Tier", "Full")]
    public async Task Repeated_strings_are_stored_compactly_and_read_back(int distinct, string? first)
    {
        var random = new Random(0);
        string?[] names = [first, "Zoë", .. Enumerable.Range(0, distinct).Select(_ => random.GetHexString(16))];
        string?[] values = random.GetItems(names, 50_000);

        string mapped = await WriteAsync(values.Select(static value => new { Value = value }));

        Assert.InRange(new FileInfo(Assert.Single(Directory.GetFiles(mapped))).Length, 0, 4 * values.Length);
        Assert.Equal(values, (await ReadAsync<Cell<string?>>(mapped)).Select(static cell => cell.Value));
    }

    [Fact]
    public async Task Members_follow_the_notation_of_a_raw_export()
    {
        string csv = WriteCsv("""
            Preis;order day;level;sent
            1.234,50 €;01.02.2024;very high;2024-02-01T00:30:00+02:00
            broken;01.02.2024;None;
            1,5;01.02.2024;unheard of;
            -1.234.567.890.123.456,78;13.02.2024;None;
            """);

        List<Invoice> rows = await ReadAsync<Invoice>(csv, new() { Reading = new() { SkipBadRows = true } }, skipped: 2);

        Assert.Equal([1234.5m, -1234567890123456.78m], rows.Select(static row => row.Price));
        Assert.Equal([new DateOnly(2024, 2, 1), new DateOnly(2024, 2, 13)], rows.Select(static row => row.OrderDay));
        Assert.Equal([Level.VeryHigh, Level.None], rows.Select(static row => row.Level));
        Assert.Equal(["2024-02-01T00:30:00.0000000+02:00", ""], rows.Select(static row => $"{row.Sent:O}"));
    }

    [Theory]
    [InlineData("", "Int32?")]
    [InlineData("1.5", "1.5")]
    [InlineData("2147483648", "2147483648")]
    [InlineData("many", "many")]
    public async Task A_cell_that_its_member_cannot_hold_is_named(string cell, string message)
    {
        string csv = WriteCsv($"value,other\n1,a\n{cell},b\n3,c\n");

        UsageException error = await Assert.ThrowsAsync<UsageException>(() => ReadAsync<Cell<int>>(csv));

        MessageAssert.Names($"rows.csv, line 3…'value'…{message}…SkipBadRows", error.Message);
        Assert.DoesNotContain("--", error.Message, StringComparison.Ordinal);
    }

    [Fact]
    public async Task Unsuitable_types_are_refused_before_any_file_is_written()
    {
        string csv = WriteCsv("count\n1\n");

        MessageAssert.Names("'Value'…count", (await Assert.ThrowsAsync<UsageException>(() => ReadAsync<Cell<int>>(csv))).Message);
        MessageAssert.Names("Stream", (await Assert.ThrowsAsync<UsageException>(() => ReadAsync<Cell<Stream>>(csv))).Message);
        MessageAssert.Names("Stream", (await Assert.ThrowsAsync<UsageException>(() => WriteAsync<Cell<Stream>>([]))).Message);
        MessageAssert.Names("String", (await Assert.ThrowsAsync<UsageException>(() => WriteAsync<string>([]))).Message);
        Assert.Empty(Directory.GetDirectories(folder));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_folder_trains_with_the_column_types_of_its_records()
    {
        var records = Enumerable.Range(0, 200).Select(static at => new
        {
            Area = $"{10 + (at % 7)}",
            Level = (Level)(at % 2),
            Day = new DateOnly(2024, 1, 1).AddDays(at % 31),
            Price = at % 17 / 3m,
            Floats = new[] { at % 3 / 7f, at % 11 },
            Longs = new[] { (ulong)at % 4, (ulong)at % 9 },
            IsNew = at % 5 == 0,
            Sold = at % 17 * 1.5,
        });
        var job = new JobSpec { Target = "Sold", Model = "trees", RunDirectory = Path.Combine(folder, "run") };

        using TableModel model = await new JobRunner().TrainAsync(await WriteAsync(records, Rounded), job, Token);

        Assert.Equal(
            [
                "Area category", "Day datetime", "Floats vector", "IsNew boolean", "Level category", "Longs vector", "Price number",
                "Sold target",
            ],
            model.Summary!.UsedColumns!.Select(static column => $"{column.Key} {column.Value}").Order(StringComparer.Ordinal));
    }

    private string WriteCsv(string text)
    {
        string path = Path.Combine(folder, "rows.csv");
        File.WriteAllText(path, text);
        return path;
    }

    private async Task<string> WriteAsync<T>(IEnumerable<T> records, MapOptions? options = null)
    {
        string output = Path.Combine(folder, $"{Guid.NewGuid():N}");
        await new JobRunner().MapAsync(WriteCsv("value\n1\n"), output, (Cell<int> _) => records, options, Token);
        return output;
    }

    private async Task<List<T>> ReadAsync<T>(string input, MapOptions? options = null, int skipped = 0)
    {
        List<T> rows = [];
        MapResult result = await new JobRunner().MapAsync<T, Cell<int>>(input, $"{input}.{Guid.NewGuid():N}", Keep, options, Token);
        Assert.Equal(new(rows.Count, 0, skipped), result);
        return rows;

        Cell<int>[] Keep(T row)
        {
            rows.Add(row);
            return [];
        }
    }

    private readonly record struct Cell<T>(T Value);

    private sealed record Invoice([property: Column("Preis")] decimal Price, DateOnly OrderDay, Level Level)
    {
        public DateTimeOffset? Sent { get; init; }
    }
}
