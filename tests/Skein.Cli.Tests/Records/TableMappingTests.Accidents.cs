using Skein.Data.Tables.Writing;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Accidents that must neither lose nor repeat a row.</summary>
public sealed partial class TableMappingTests
{
    [Fact]
    public async Task The_fallback_of_a_cancelled_function_is_not_stored()
    {
        using var cancellation = new CancellationTokenSource();
        await Assert.ThrowsAnyAsync<OperationCanceledException>(
            () => new JobRunner().MapAsync<Row, Copy>(input, Output, DropLastRow, null, cancellation.Token));

        await MapAsync(Repeat);

        Assert.Equal(Expected, ReadIds());

        IEnumerable<Copy> DropLastRow(Row row)
        {
            if (row.Id == Rows - 1) cancellation.Cancel();
            return cancellation.IsCancellationRequested ? [] : Repeat(row);
        }
    }

    [Fact]
    public async Task A_part_that_disappears_leaves_the_map_unfinished()
    {
        string first = MappedParts.NameOf(0, 25);
        JobFailedException error = await Assert.ThrowsAsync<JobFailedException>(() => MapAsync(row =>
        {
            if (row.Id == LateRow) File.Delete(Path.Combine(Output, first));
            return Repeat(row);
        }));

        MessageAssert.Names(first, error.Message);
        Assert.InRange((await MapAsync(Repeat)).ReusedRows, Rows * 0.95, Rows - 1);
        Assert.Equal(Expected, ReadIds());
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public async Task A_failed_rerun_leaves_the_old_records_and_can_be_resumed(int ranks)
    {
        await MapAsync(static row => [new(-row.Id)]);

        await OnRanksAsync(ranks, options => Assert.ThrowsAsync<JobFailedException>(() => MapAsync(FailLate, options)));

        Assert.Equal(Enumerable.Range(0, Rows).Select(static id => (long)-id), ReadIds());
        Assert.InRange((await MapAsync(Repeat)).ReusedRows, Rows / 2, Rows - 1);
        Assert.Equal(Expected, ReadIds());
        Assert.Equal(Rows, (await MapAsync(Repeat, Incremental)).ReusedRows);
        Assert.Equal(0, (await MapAsync(Repeat)).ReusedRows);
    }

    [Fact]
    public async Task Training_and_test_files_are_not_joined()
    {
        WriteInput("in/test.csv", Rows, 10);
        input = Path.Combine(folder, "in");

        await AssertRefusedAsync("test.csv…held-out…features/test", MapAsync(Repeat));

        Assert.False(Directory.Exists(Output));
    }

    [Fact]
    public async Task A_part_of_another_plan_is_deleted_from_a_finished_output()
    {
        await MapAsync(Repeat);
        File.Copy(Directory.GetFiles(Output)[0], Path.Combine(Output, MappedParts.NameOf(3, 50)));

        await MapAsync(static _ => null!, Incremental);

        Assert.Equal(Expected, ReadIds());
    }

    [Theory]
    [InlineData("in/other.csv")]
    [InlineData("rows.csv")]
    public async Task Another_table_with_the_same_blank_line_or_file_name_is_refused(string other)
    {
        await File.WriteAllTextAsync(input, "id\n1\n\n4\n", Token);
        await MapAsync(Repeat);
        input = Path.Combine(folder, other);
        await File.WriteAllTextAsync(input, "id\n7\n\n10\n", Token);

        await AssertRefusedAsync("another table", MapAsync(Repeat));
    }
}
