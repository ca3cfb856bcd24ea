using Skein.Data;
using Skein.Data.Tables;
using Skein.Data.Tables.Series;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>
/// All rows of the series that this rank owns, which may be none. The ranks own consecutive ranges of the names in ordinal order, so every
/// series and forecast has the same index on any number of ranks.
/// </summary>
/// <remarks>
/// Each rank reads a share of the files and sends every row to the owner of its series, which computes that series' features, backtests and
/// forecasts.
/// </remarks>
internal sealed class OwnedSeries
{
    // For each rank. Their shares then differ by a few percent.
    private const int SampledRows = 2048;

    private readonly string[] files;
    private Source[] sources;

    /// <summary>Reads this rank's share of one or two tables, and sends each row to its owner. Collective.</summary>
    /// <exception cref="InvalidDataException">A column is absent, a row is bad, or there are no rows.</exception>
    public OwnedSeries(Table[] shares, string? nameColumn, TimeColumn time, ColumnSpec[] columns)
    {
        Group = shares[0].Group;
        SeriesRows read = Group.Together(() => new SeriesRows(shares, nameColumn, time, columns));
        long[] starts = Group.Starts(read.Times.Count);
        long ofLast = Group.Total(read.Times.Count - read.FirstOfLastTable);
        if (ofLast == 0 || (shares.Length > 1 && ofLast == starts[^1]))
        {
            throw new InvalidDataException($"{(ofLast == starts[^1] ? shares[0] : shares[^1]).Name} has no usable rows");
        }

        (Names, Times, Columns, Skipped) = ([.. read.Series], [.. read.Times], read.Columns, Group.Total(read.Skipped));
        files = [.. Group.AllGather(read.Places.Select(FileOf).Distinct().ToArray()).SelectMany(static own => own).Distinct()];
        var indices = files.Index().ToDictionary(static file => file.Item, static file => file.Index);
        sources = new Source[Times.Length];
        int row = 0;
        foreach (RowPlaces batch in read.Places)
        {
            int file = indices[FileOf(batch)];
            foreach (long line in batch.Numbers!) sources[row] = new(starts[Group.Rank] + row, line, file, row++ >= read.FirstOfLastTable);
        }

        if (Group.Size > 1) Send(new(Group, OwnersByName(starts)));

        static string FileOf(RowPlaces batch) => $"{batch.File}, {batch.Unit}";
    }

    public ReadingGroup Group { get; }

    /// <summary>The name of each row's series; empty if there is one series.</summary>
    public string[] Names { get; private set; }

    public SeriesTime[] Times { get; private set; }

    public Column[] Columns { get; private set; }

    /// <summary>The number of bad rows on all ranks.</summary>
    public long Skipped { get; }

    public bool IsOfLastTable(int row) => sources[row].IsOfLastTable;

    /// <summary>Puts a column of ones first, whose sums count the rows.</summary>
    public void CountRows() => Columns = [Column.FromNumbers(ForecastPlan.RowCount, Array.ConvertAll(Times, static _ => 1.0)), .. Columns];

    /// <summary>Replaces each value of the first column with 1, so that its sums count the values.</summary>
    public void CountValues()
    {
        Column counted = Columns[0];
        Columns[0] = Column.FromNumbers(counted.Name, [.. Times.Select((_, row) => counted.IsMissing(row) ? double.NaN : 1)]);
    }

    /// <summary>Describes where a row is stored.</summary>
    public string Locate(int row) => $"{files[sources[row].File]} {sources[row].Line}";

    /// <summary>Returns the position of each series' first row in the table.</summary>
    public Dictionary<string, long> FirstRows()
    {
        Dictionary<string, long> firsts = [];
        for (int row = 0; row < Names.Length; row++) firsts.TryAdd(Names[row], sources[row].Position);
        return firsts;
    }

    /// <summary>Gives the ranks consecutive ranges of the <see cref="FirstRows"/> instead. Collective.</summary>
    public void DivideByFirstRow()
    {
        if (Group.Size == 1) return;
        Dictionary<string, long> firsts = FirstRows();
        Send(Route.ByRange(Group, Array.ConvertAll(Names, name => firsts[name])));
    }

    private int[] OwnersByName(long[] rowStarts)
    {
        ulong oneIn = (ulong)(1 + (rowStarts[^1] / Group.Size / SampledRows));
        string[] own = [.. Names.Where((_, row) => ValidationSplit.Mix((ulong)sources[row].Position) % oneIn == 0)];
        string[] sample = [.. Group.AllGather(own).SelectMany(static part => part).Order(StringComparer.Ordinal)];
        string[] distinct = [.. sample.Distinct()];
        int[] starts = [.. Enumerable.Range(0, sample.Length).Where(at => at == 0 || sample[at] != sample[at - 1]), sample.Length];
        var owners = new int[Names.Length];
        for (int row = 0, owner = 0; row < owners.Length; owners[row++] = owner)
        {
            if (row > 0 && Names[row] == Names[row - 1]) continue;
            int found = Array.BinarySearch(distinct, Names[row], StringComparer.Ordinal), at = found < 0 ? Math.Max(0, ~found - 1) : found;
            // A series goes to the rank that has the middle of its rows, which shares a few long ones best.
            owner = (int)((long)(starts[at] + starts[at + 1]) * Group.Size / (2 * sample.Length));
        }

        return owners;
    }

    private void Send(Route route)
    {
        Names = SendTexts(Names);
        Times = route.Send(Times);
        sources = route.Send(sources);
        foreach (ref Column column in Columns.AsSpan())
        {
            column = column.Kind == ColumnKind.Text
                ? Column.FromTexts(column.Name, SendTexts(column.Texts.ToArray()!))
                : Column.FromNumbers(column.Name, route.Send(column.Numbers.ToArray()));
        }

        // Equal texts share their memory.
        string[] SendTexts(string[] texts)
        {
            Dictionary<string, string> known = [];
            return Array.ConvertAll(route.Send(texts), text => text is null || known.TryAdd(text, text) ? text! : known[text]);
        }
    }

    private readonly record struct Source(long Position, long Line, int File, bool IsOfLastTable);
}
