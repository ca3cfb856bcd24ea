using Skein.Data;

namespace Skein.Cli.Tests;

/// <summary>The values that a column or a member cannot hold exactly.</summary>
public sealed partial class MappedTypeTests
{
    private static readonly MapOptions Rounded = new() { AllowRounding = true };

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_value_is_rounded_only_on_request()
    {
        await CheckAsync(2 / 3m, 0.666666666666666667m);
        await CheckAsync(DateTime.MaxValue, DateTime.MaxValue.AddTicks(-9));
        await CheckAsync(new TimeSpan(-19), new TimeSpan(-20));
        await CheckAsync(TimeSpan.MaxValue, new TimeSpan(long.MaxValue - 7));
        await CheckAsync("a😀"[..2], "a\uFFFD");
        await CheckAsync<decimal[]>([1 / 3m], [0.3333333333333333m]);

        async Task CheckAsync<T>(T value, T rounded)
        {
            Cell<T>[] records = [new(value)];
            var refusing = new MapOptions { Reading = new() { SkipBadRows = true } };
            await AssertRefusedAsync("line 2…'Value'…AllowRounding", WriteAsync(records, refusing));
            string mapped = await WriteAsync(records, Rounded);
            Assert.Equal(rounded, Assert.Single(await ReadAsync<Cell<T>>(mapped)).Value);
        }
    }

    [Fact]
    public async Task Empty_strings_NaN_and_nanoseconds_are_lost_only_on_request()
    {
        string empty = await WriteAsync<Cell<string>>([new("")]);
        string nan = await WriteAsync<Cell<double>>([new(double.NaN)]);
        string precise = WriteCsv("value\n2024-01-02T00:00:00.000000089\n");

        Assert.Equal([new("")], await ReadAsync<Cell<string?>>(empty));
        Assert.Equal([new(double.NaN)], await ReadAsync<Cell<double?>>(nan));
        await AssertRefusedAsync("AllowRounding", ReadAsync<Cell<DateTime>>(precise));
        Assert.Equal([new(null)], await ReadAsync<Cell<string?>>(empty, Rounded));
        Assert.Equal([new(null)], await ReadAsync<Cell<double?>>(nan, Rounded));
        Assert.Equal([new(new(2024, 1, 2))], await ReadAsync<Cell<DateTime>>(precise, Rounded));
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
