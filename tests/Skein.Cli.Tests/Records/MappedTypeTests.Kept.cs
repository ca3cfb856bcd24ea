using Skein.Data;

namespace Skein.Cli.Tests;

public sealed partial class MappedTypeTests
{
    [Fact]
    [Trait("Tier", "Full")]
    public async Task Kept_columns_have_the_values_and_types_that_pyarrow_wrote()
    {
        string[] inputs = [Path.Combine(folder, "rows.parquet"), Path.Combine(folder, "rows.feather")];
        await AskPyarrowAsync(["write", .. inputs]);

        await AskPyarrowAsync("kept", await RepeatAsync(inputs[0]), await RepeatAsync(inputs[1]));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Kept_columns_of_text_files_get_one_type_that_holds_all_cells()
    {
        string input = Directory.CreateDirectory(Path.Combine(folder, "days")).FullName;
        await File.WriteAllTextAsync(Path.Combine(input, "1.csv"), "value,zip,price,copy\n1,10115,2,old\n0,1,1,old\n", Token);
        await File.WriteAllTextAsync(Path.Combine(input, "2.csv"), "value,zip,price,copy\n2,01067,2.5,old\n", Token);

        string output = await RepeatAsync(input);

        Assert.Equal([new("10115", 2, 0), new("01067", 2.5, 0), new("01067", 2.5, 1)], await ReadAsync<Address>(output));
        Assert.Equal(
            "int64 [1 2 2]; string ['10115' '01067' '01067']; double [2.0 2.5 2.5]; int64 [0 0 1]",
            Assert.Single(await AskPyarrowAsync("describe", output)));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Finished_parts_follow_the_new_types_of_kept_columns_without_a_call()
    {
        string output = Path.Combine(folder, "mapped");
        await MapAsync("2,4OO,3,");

        Assert.Equal(1, (await MapAsync("2,400,3.5,2.5")).ReusedRows);

        Assert.Equal(
            "int64 [1 2]; int64 [7 400]; double [2.0 3.5]; double [None 2.5]; float [[1.0 nan] [2.0 nan]]",
            Assert.Single(await AskPyarrowAsync("describe", output)));
        await AssertRefusedAsync("'price'…double…utf8…delete the folder", MapAsync("2,400,free,2.5"));

        Task<MapResult> MapAsync(string lastRow) => new JobRunner().MapAsync(
            WriteCsv($"value,zip,price,late\n1,7,2,\n{lastRow}\n"), output,
            static (Cell<int> row) => new[] { new { List = new[] { row.Value, float.NaN } } },
            new() { KeepColumns = true, Incremental = true }, Token);
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public async Task A_file_with_only_empty_lists_takes_the_type_of_the_others()
    {
        string input = Directory.CreateDirectory(Path.Combine(folder, "lists")).FullName;
        await AskPyarrowAsync("lists", Path.Combine(input, "1.parquet"), Path.Combine(input, "2.parquet"));

        string output = await RepeatAsync(input);

        Assert.Equal("int64 [1 1]; double [[] [0.5]]; int64 [0 0]", Assert.Single(await AskPyarrowAsync("describe", output)));
    }

    [Fact]
    public async Task Kept_numbers_and_dates_do_not_depend_on_the_notation_of_the_input()
    {
        string csv = WriteCsv("value;zip;amount;price;day\n1;007;1.250;3;01/02/2024\n0;1,5;980;1.299,99;03/02/2024\n");

        string output = await RepeatAsync(csv, new() { DayFirst = true });

        Assert.Equal([new("007", 1250, new(2024, 2, 1))], await ReadAsync<Payment>(output));
    }

    [Fact]
    public async Task Dictionaries_and_tasks_are_refused_with_their_remedy()
    {
        await AssertRefusedAsync("KeepColumns", ReadAsync<Dictionary<string, string>>(WriteCsv("value\n1\n")));
        await AssertRefusedAsync("KeepColumns", WriteAsync<Dictionary<string, object>>([]));
        await AssertRefusedAsync("await", WriteAsync<ValueTask<int>>([]));
    }

    private static async Task<string> RepeatAsync(string input, TableOptions? reading = null)
    {
        string output = $"{input}.kept";
        await new JobRunner().MapAsync(
            input, output, static (Cell<int> row) => Enumerable.Range(0, row.Value).Select(static copy => new { Copy = copy }),
            new() { KeepColumns = true, Workers = 2, Reading = reading ?? new() }, Token);
        return output;
    }

    private sealed record Address(string Zip, double Price, int Copy);

    private sealed record Payment(string Zip, double Amount, DateOnly Day);
}
