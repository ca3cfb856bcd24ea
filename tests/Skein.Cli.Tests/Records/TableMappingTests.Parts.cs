using System.Collections.Concurrent;
using System.Globalization;
using Skein.Data;
using Skein.Data.Tables.Writing;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>How parts are handed out, and which of them a later call keeps.</summary>
public sealed partial class TableMappingTests
{
    [Theory]
    [InlineData(1, 4)]
    [InlineData(2, 1)]
    [Trait("Tier", "Full")]
    public async Task Other_workers_take_over_the_parts_of_a_stuck_one(int ranks, int threads)
    {
        using var majorityIsMapped = new ManualResetEventSlim();
        int calls = 0;

        await OnRanksAsync(ranks, options => MapAsync(WaitInFirstRow, options with { Workers = threads }));

        Assert.Equal(Rows, calls);
        Assert.Equal(Expected, ReadIds());

        IEnumerable<Copy> WaitInFirstRow(Row row)
        {
            if (Interlocked.Increment(ref calls) == Rows * 9 / 10) majorityIsMapped.Set();
            if (row.Id == 0) Assert.True(majorityIsMapped.Wait(Ranks.Limit, Token));
            return Repeat(row);
        }
    }

    [Theory]
    [InlineData("edited.csv", 1)]
    [InlineData("edited.csv.gz", 0)]
    [InlineData("edited.jsonl", 3)]
    [InlineData("edited.parquet", 3)]
    [Trait("Tier", "Full")]
    public async Task Replacing_one_row_of_a_file_repeats_one_part(string name, int replacements)
    {
        List<long> ids = [.. Enumerable.Range(0, Rows)];
        input = WriteIds(name, ids);
        await MapAndCompareAsync(ids);

        ids.RemoveAt(3100);
        ids.InsertRange(3100, Enumerable.Repeat(-1L, replacements));
        WriteIds(name, ids);

        Assert.InRange(await MapAndCompareAsync(ids), 1, Rows / 20);
        Assert.Equal(0, await MapAndCompareAsync(ids));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Small_files_are_joined_and_their_changes_repeat_only_the_neighbouring_rows()
    {
        var random = new Random(1);
        SortedDictionary<int, long[]> files = [];
        input = Path.Combine(folder, "days");
        for (int day = 10; day < 210; day += 2) Write(day);
        await CompareAsync();
        Assert.InRange(Directory.GetFiles(Output).Length, 24, 25);

        foreach (int day in (int[])[9, 8, 300, 9, 10, 300, .. Enumerable.Range(0, 10).Select(_ => random.Next(100, 110))])
        {
            if (random.Next(2) == 0 && files.Remove(day)) File.Delete($"{input}/{day}.csv");
            else Write(day);
            Assert.InRange(await CompareAsync(), 0, 120);
        }

        Task<int> CompareAsync() => MapAndCompareAsync([.. files.Values.SelectMany(static ids => ids)]);

        void Write(int day)
        {
            files[day] = [.. Enumerable.Range(0, random.Next(5, 15)).Select(_ => random.Next())];
            WriteIds($"days/{day}.csv", files[day]);
        }
    }

    [Theory]
    [InlineData("mq,x", false)]
    [InlineData("mq,x", true)]
    [InlineData("1,x,y", true)]
    [Trait("Tier", "Full")]
    public async Task Following_the_advice_for_a_bad_row_keeps_the_finished_parts(string line, bool skips)
    {
        await File.AppendAllTextAsync(input, $"{line}\n{string.Concat(Enumerable.Repeat("0,x\n", 30))}", Token);
        int calls = 0;
        await AssertRefusedAsync("SkipBadRows", RunAsync(new()));

        MapResult result = await RunAsync(skips ? new() { SkipBadRows = true } : new() { Missing = ["mq"] });

        Assert.Equal(skips ? 1 : 0, result.SkippedRows);
        Assert.InRange(result.ReusedRows, Rows / 2, Rows);
        Assert.InRange(calls, Rows, Rows * 1.05);
        await AssertRefusedAsync("SkipBadRows", RunAsync(new()));
        Assert.Equal(Expected, ReadIds());

        Task<MapResult> RunAsync(TableOptions reading) =>
            new JobRunner().MapAsync<Optional, Copy>(input, Output, Count, Incremental with { Reading = reading }, Token);

        IEnumerable<Copy> Count(Optional row)
        {
            calls++;
            return Repeat(new(row.Id ?? 0));
        }
    }

    [Fact]
    public async Task A_bad_cell_lets_an_earlier_part_finish_that_ends_in_its_file()
    {
        List<long> ids = [.. Enumerable.Range(0, 2000)];
        input = Path.Combine(folder, "days");
        string[] files = [.. ids.Chunk(100).Select((ofDay, day) => WriteIds($"days/{day}.csv", ofDay))];
        await File.AppendAllTextAsync(files[^1], "12..5\n", Token);
        await AssertRefusedAsync("19.csv, line 102", MapAndCompareAsync(ids));

        WriteIds("days/19.csv", ids[^100..]);

        Assert.InRange(await MapAndCompareAsync(ids), 1, ids.Count / 20);
    }

    [Fact]
    public async Task A_bad_cell_in_the_first_batch_is_named_before_any_call()
    {
        WriteInput("in/rows.csv", 0, 200);
        await File.AppendAllTextAsync(input, "12..5,x\n", Token);

        await AssertRefusedAsync("12..5", MapAsync(static _ => throw new InvalidOperationException()));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task An_interrupted_update_is_finished_by_other_ranks()
    {
        await MapAsync(Repeat);
        WriteInput("in/rows.csv", 3, Rows - 3);
        await OnRanksAsync(2, options => Assert.ThrowsAsync<JobFailedException>(
            () => MapAsync(static _ => null!, options with { Incremental = true })));
        MessageAssert.Names("unfinished", Assert.Throws<InvalidDataException>(() => Table.Open(Output)).Message);

        await OnRanksAsync(3, async options => Assert.InRange((await MapAsync(Repeat, options)).ReusedRows, Rows * 0.95, Rows));

        Assert.Equal(Expected.Where(static id => id >= 3), ReadIds());
    }

    [Fact]
    public async Task A_new_file_that_changes_the_notation_repeats_the_parts_of_other_files()
    {
        await File.WriteAllTextAsync(input, "day\n01/02/2024\n03/04/2024\n", Token);
        string proof = Path.Combine(folder, "in/z.csv");
        foreach ((string day, long[] months) in ((string, long[])[])[("13/05/2024", [2, 4, 5]), ("05/13/2024", [1, 3, 5])])
        {
            await File.WriteAllTextAsync(proof, $"day\n{day}\n", Token);
            await new JobRunner().MapAsync<Dated, Copy>($"{folder}/in", Output, static row => [new(row.Day.Month)], Incremental, Token);
            Assert.Equal(months, ReadIds());
        }
    }

    [Fact]
    public async Task A_changed_digit_beyond_float64_repeats_its_part()
    {
        foreach (long id in (long[])[1234567890123456789, 1234567890123456788])
        {
            await File.WriteAllLinesAsync(input, ["id", id.ToString(CultureInfo.InvariantCulture)], Token);
            await MapAndCompareAsync([id]);
        }
    }

    [Fact]
    public void Inserted_names_sort_in_place_for_every_reader()
    {
        var random = new Random(2);
        List<string> names = [];
        for (int edit = 0; edit < 500; edit++)
        {
            int at = random.Next(names.Count + 1);
            names.RemoveRange(at, Math.Min(random.Next(3), names.Count - at));
            names.InsertRange(
                at, MappedParts.NameBetween(names.ElementAtOrDefault(at - 1), names.ElementAtOrDefault(at), random.Next(4), edit));
            Assert.Equal(names.DistinctBy(MappedParts.StemOf).Order(StringComparer.Ordinal), names);
        }
    }

    /// <summary>Copies the input's ids, and returns the number of calls.</summary>
    private async Task<int> MapAndCompareAsync(List<long> expected)
    {
        ConcurrentBag<Copy> mapped = [];
        MapResult result = await new JobRunner().MapAsync<Copy, Copy>(input, Output, Record, Incremental, Token);
        Assert.Equal(expected, ReadIds());
        Assert.Equal(expected.Count - mapped.Count, result.ReusedRows);
        return mapped.Count;

        IEnumerable<Copy> Record(Copy row)
        {
            mapped.Add(row);
            return [row];
        }
    }

    private string WriteIds(string name, IEnumerable<long> ids)
    {
        string path = Path.Combine(folder, name);
        TableWriter.Write(path, [new("id", ColumnKind.WholeNumber)], [[Column.FromIntegers("id", [.. ids])]]);
        return path;
    }

    private sealed record Optional(int? Id);

    private sealed record Dated(DateOnly Day);
}
