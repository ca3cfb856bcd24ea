using Skein.Data;

namespace Skein.Cli.Tests;

/// <summary>The values that release 0.3.0 changed, on which its programs and models rely.</summary>
public sealed partial class MappedTypeTests
{
    private static readonly MapOptions Exact = new() { AllowRounding = false };

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Only_decimals_and_times_are_rounded_by_default()
    {
        await CheckAsync(2 / 3m, 0.666666666666666667m, isDefault: true);
        await CheckAsync(DateTime.MaxValue, DateTime.MaxValue.AddTicks(-9), isDefault: true);
        await CheckAsync(new TimeSpan(-19), new TimeSpan(-20), isDefault: true);
        await CheckAsync(TimeSpan.MaxValue, new TimeSpan(long.MaxValue - 7), isDefault: true);
        await CheckAsync("a😀"[..2], "a\uFFFD", isDefault: false);
        await CheckAsync<decimal[]>([1 / 3m], [0.3333333333333333m], isDefault: false);

        async Task CheckAsync<T>(T value, T rounded, bool isDefault)
        {
            Cell<T>[] records = [new(value)];
            var refusing = new MapOptions { AllowRounding = isDefault ? false : null, Reading = new() { SkipBadRows = true } };
            await AssertRefusedAsync("line 2…'Value'…AllowRounding", WriteAsync(records, refusing));
            string mapped = await WriteAsync(records, new() { AllowRounding = isDefault ? null : true });
            Assert.Equal(rounded, Assert.Single(await ReadAsync<Cell<T>>(mapped)).Value);
        }
    }

    [Fact]
    public async Task Empty_strings_NaN_and_nanoseconds_are_read_as_released_by_default()
    {
        Assert.Equal([new(null)], await ReadAsync<Cell<string?>>(await WriteAsync<Cell<string>>([new("")])));
        Assert.Equal([new(null)], await ReadAsync<Cell<double?>>(await WriteAsync<Cell<double>>([new(double.NaN)])));
        Assert.Equal([new(new(2024, 1, 2))], await ReadAsync<Cell<DateTime>>(WriteCsv("value\n2024-01-02T00:00:00.000000089\n")));
    }

    [Fact]
    public async Task Lists_of_uint64_keep_the_text_that_released_models_have_learned()
    {
        Table table = Table.Open(await WriteAsync<Cell<ulong[]>>([new([1, ulong.MaxValue])]));
        Table resumed = table.Under(new(6));

        Assert.Equal([1, 18446744073709551615d], table.Read(new ColumnSpec("Value", ColumnKind.Vector)).Single()[0].Vectors[0]!);
        Assert.Null(resumed.ReadRaw([0]).Single().Columns[0].Typed);
        Assert.All([table, resumed], static one => Assert.Equal(
            """["1", "18446744073709551615"]""", one.Read(new ColumnSpec("Value", ColumnKind.Text)).Single()[0].Texts[0]));
    }
}
