using Skein.Data;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Today's <c>MapAsync</c> finishes the maps that the programs in tests/compatibility began with a release.</summary>
public sealed class ReleasedMapTests
{
    private const int Rows = 6000;
    private const int FailedRow = 4000;

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Tier", "Full")]
    public async Task An_unfinished_map_keeps_its_parts_and_gets_the_missing_ones(bool skipsBadRows)
    {
        using var files = new ReleaseScenario("de4c4759/unfinished-map");
        string output = files.PathOf("mapped");
        MessageAssert.Names("unfinished", Assert.Throws<InvalidDataException>(() => Table.Open(output)).Message);
        List<long> mappedNow = [];
        var options = new MapOptions { AllowChangedProgram = true, Reading = new() { SkipBadRows = skipsBadRows } };

        MapResult result = await new JobRunner().MapAsync<Row, Square>(
            files.PathOf("rows.csv"), output, Map, options, TestContext.Current.CancellationToken);

        Assert.Equal(new(Rows, Rows, 0), result);
        Assert.InRange(mappedNow.Min(), FailedRow / 2, FailedRow);
        IEnumerable<long> squares = Table.Open(output).Read(new ColumnSpec(nameof(Square.Value), ColumnKind.WholeNumber))
            .SelectMany(static batch => batch[0].Integers.ToArray().Cast<long>());
        Assert.Equal(Enumerable.Range(0, Rows).Select(static id => (long)id * id), squares);

        IEnumerable<Square> Map(Row row)
        {
            mappedNow.Add(row.Id);
            return [new(row.Id * row.Id)];
        }
    }

    [Theory]
    [InlineData("02aeea03")]
    [InlineData("eee8a3ee")]
    [Trait("Tier", "Full")]
    public async Task An_unfinished_map_with_kept_columns_repeats_only_its_corrected_and_missing_parts(string release)
    {
        const int AllRows = 600, FinishedRows = 399, FirstPartRows = 24;
        CancellationToken token = TestContext.Current.CancellationToken;
        using var files = new ReleaseScenario($"{release}/unfinished-vectors");
        string input = files.PathOf("rows.csv");
        string output = files.PathOf("mapped");
        string released = await File.ReadAllTextAsync(input, token);
        await File.WriteAllTextAsync(input, released.Replace("\n0,x", "\n0,y"), token);
        var options = new MapOptions { AllowChangedProgram = true, KeepColumns = true };

        MapResult result = await new JobRunner().MapAsync<Row, Powers>(
            input, output, static row => [new Powers([row.Id, row.Id * row.Id])], options, token);

        Assert.Equal(new(AllRows, AllRows, 0), result);
        Assert.Equal(FinishedRows - FirstPartRows, result.ReusedRows);
        IEnumerable<double[]?> powers = Table.Open(output).Read(new ColumnSpec(nameof(Powers.Values), ColumnKind.Vector))
            .SelectMany(static batch => batch[0].Vectors.ToArray());
        Assert.Equal(Enumerable.Range(0, AllRows).Select(static id => (double[]?)[id, id * id]), powers);
        IEnumerable<char> initials = Table.Open(output).Read(new ColumnSpec("note", ColumnKind.Text))
            .SelectMany(static batch => batch[0].Texts.ToArray())
            .Select(static note => note![0]);
        Assert.Equal("y".PadRight(AllRows, 'x'), string.Concat(initials));
    }

    private sealed record Row(long Id);

    private sealed record Powers(long[] Values);

    private sealed record Square(long Value);
}
