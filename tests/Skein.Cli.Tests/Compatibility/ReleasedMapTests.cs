using Skein.Data;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Today's <c>MapAsync</c> finishes the map that tests/compatibility/UnfinishedMap.cs.txt began with a release.</summary>
public sealed class ReleasedMapTests
{
    private const int Rows = 6000;
    private const int FailedRow = 4000;

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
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

    private sealed record Row(long Id);

    private sealed record Square(long Value);
}
