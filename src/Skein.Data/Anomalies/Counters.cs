namespace Skein.Data.Anomalies;

/// <summary>
/// Finds running totals and countdowns in the first rows of a table: numbers that move one way within each series, apart from pauses and
/// resets.
/// </summary>
/// <remarks>It reads the first 20,000 rows, or fewer above 52 columns.</remarks>
/// <param name="Numbers">The columns that may be counters.</param>
/// <param name="Keys">The columns that may name the series.</param>
/// <param name="AreKeysDeclared">Whether they name the series together. Otherwise each is tried alone.</param>
/// <param name="Time">The column that orders the rows, or null.</param>
internal sealed record Counters(ColumnProfile[] Numbers, string[] Keys, bool AreKeysDeclared, ColumnSpec? Time)
{
    private const int MaxRows = 20_000, MaxCells = 1 << 20, MaxKeys = 8, RowsPerSeries = 10;
    private const int FewestSteps = 20, FewestOrderedSteps = 8, StepsPerReset = 5, StepsPerGlitch = 50;

    /// <summary>Plans the search among some columns. One whose type the user gave is not a counter.</summary>
    public static Counters Plan(TableDraft draft, IReadOnlyList<ColumnProfile> columns)
    {
        Table table = draft.Table;
        IEnumerable<ColumnProfile> inferred = columns.ExceptBy(draft.Roles.ResolveTypes(table).Keys, static column => column.Name);
        ColumnProfile[] numbers = [.. inferred.Where(static one => one is { Type: ColumnType.Number, Distinct: > FewestOrderedSteps })];
        IReadOnlyList<string> declared =
            table.Window?.Groups() ?? draft.Find<DetectorContext>()?.Machine ?? table.GetColumns(draft.Roles.Group);
        bool isDeclared = declared.Count > 0;
        return new(numbers, isDeclared ? [.. declared] : GuessKeys(columns), isDeclared, FindTime(draft));
    }

    /// <summary>Returns the statistics of the numbers, the keys and the time, in that order; none if there is no number.</summary>
    public FirstCells[] CreateStatistics()
    {
        if (Numbers is []) return [];
        List<ColumnSpec> columns = [.. Numbers.Select(static column => column.ToSpec())];
        columns.AddRange(Keys.Select(static key => new ColumnSpec(key, ColumnKind.Text)));
        if (Time is not null) columns.Add(Time);
        int rows = Math.Min(MaxRows, MaxCells / columns.Count);
        return [.. columns.Select(column => new FirstCells(column, rows))];
    }

    /// <summary>Returns the names of the counters.</summary>
    public string[] Find(FirstCells[] cells)
    {
        IEnumerable<int> rows = Enumerable.Range(0, cells[0].Values.Count);
        if (Time is not null) rows = rows.OrderBy(row => cells[^1].Values[row]);
        int[][] oneSeries = [[.. rows]];
        IEnumerable<FirstCells> keys = cells.Skip(Numbers.Length).Take(Keys.Length);
        List<int[][]> divisions = [oneSeries];
        if (AreKeysDeclared) divisions.Add(keys.Aggregate(oneSeries, Divide));
        else divisions.AddRange(keys.Select(key => Divide(oneSeries, key)));
        return [.. Numbers.Where(IsCounter).Select(static column => column.Name)];

        bool IsCounter(ColumnProfile column, int at) =>
            divisions.Any(series => Rises(column, cells[at].Values, series, sign: 1) || Rises(column, cells[at].Values, series, sign: -1));
    }

    private static string[] GuessKeys(IReadOnlyList<ColumnProfile> columns) =>
    [
        .. columns
            .Where(static column => column.Type == ColumnType.Category || (column.IsInteger && !IsCalendar(column)))
            .Where(static column => column.Distinct is > 1 and <= MaxRows / RowsPerSeries)
            .OrderBy(static column => column.IsInteger)
            .ThenBy(static column => column.Distinct)
            .Take(MaxKeys)
            .Select(static column => column.Name),
    ];

    private static ColumnSpec? FindTime(TableDraft draft)
    {
        if (UnscoredColumnStage.FindTime(draft) is not { } name) return null;
        ColumnProfile time = draft.Roles.InferColumn(draft.Types, name);
        if (time.Type == ColumnType.DateTime) return time.ToSpec();
        return time.Min is null ? null : new(time.Name, ColumnKind.Number);
    }

    private static int[][] Divide(int[][] series, FirstCells key) =>
        [.. series.SelectMany(rows => rows.GroupBy(row => key.Values[row])).Select(static part => part.ToArray())];

    // The hour or the day of the month wraps around within its known range.
    private static bool IsCalendar(ColumnProfile column) =>
        column is { IsInteger: true, Min: 0 or 1, Max: 12 or 23 or 24 or 30 or 31 or 52 or 53 or 59 };

    private bool Rises(ColumnProfile column, List<double> values, int[][] series, int sign)
    {
        var moves = new Moves();
        foreach (int[] rows in series)
        {
            foreach (int row in rows)
            {
                moves.Add(sign * values[row]);
                bool fallsTooOften = (moves.Resets + moves.Glitches) * StepsPerReset > values.Count;
                if (fallsTooOften) return false;
            }

            moves.EndRun();
        }

        if (moves.Resets > 0 && IsCalendar(column)) return false;
        if (moves.Steps < (StepsPerReset * moves.Resets) + (StepsPerGlitch * moves.Glitches)) return false;
        return Time is null ? moves.Steps >= FewestSteps && moves.IsSteady : moves.Steps >= FewestOrderedSteps;
    }

    /// <summary>Counts how consecutive values move. A run lasts until a reset, or the end of a series.</summary>
    private sealed class Moves
    {
        // The share of its progress that a reset undoes. A smaller fall is a glitch.
        private const double ResetShare = 0.8;

        private readonly List<double> run = [];
        private double rise, riseAtSpeedOfTails;

        public int Steps { get; private set; }

        public int Resets { get; private set; }

        public int Glitches { get; private set; }

        /// <summary>False for a measurement by which the table is sorted, which moves fastest at the ends of a run.</summary>
        public bool IsSteady => riseAtSpeedOfTails < 3 * rise;

        public void Add(double value)
        {
            if (!double.IsFinite(value)) return;
            double last = run is [] ? value : run[^1];
            if (value > last) Steps++;
            if (value < last) Fall(last - value);
            run.Add(value);
        }

        public void EndRun()
        {
            if (run.Count > 2)
            {
                int tail = (run.Count + 19) / 20;
                double inTails = run[tail] - run[0] + run[^1] - run[^(tail + 1)];
                riseAtSpeedOfTails += inTails * (run.Count - 1) / (2 * tail);
                rise += run[^1] - run[0];
            }

            run.Clear();
        }

        private void Fall(double distance)
        {
            if (distance < ResetShare * (run[^1] - run[0]))
            {
                Glitches++;
                return;
            }

            Resets++;
            EndRun();
        }
    }
}
