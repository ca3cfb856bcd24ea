namespace Skein.Data.Preprocessing;

/// <summary>
/// Finds running totals and countdowns: numbers that move one way within each series, apart from pauses and resets. It reads only the first
/// rows of a table, which are the same on any number of ranks.
/// </summary>
internal static class Counters
{
    private const int MostRows = 20_000, MostCells = 1 << 20, MostKeys = 8, RowsPerSeries = 10;
    private const int FewestSteps = 20, FewestOrderedSteps = 8, StepsPerReset = 5, StepsPerGlitch = 50;

    // The share of its progress that a reset undoes.
    private const double ResetShare = 0.8;

    /// <summary>Returns their names. Collective.</summary>
    /// <param name="table">The rows.</param>
    /// <param name="task">Names the series and their order. Columns that it gives a type are no counters.</param>
    /// <param name="columns">The candidates. Without a group column, each that has few values is also tried as one.</param>
    public static string[] Find(Table table, TableTask task, IReadOnlyList<ColumnProfile> columns)
    {
        ColumnProfile[] numbers = [.. columns.ExceptBy(task.ColumnTypes.Keys.Select(table.GetColumn), static column => column.Name)
            .Where(static column => column is { Type: ColumnType.Number, Distinct: > FewestOrderedSteps })];
        if (numbers is []) return [];
        IReadOnlyList<string> groups = table.Window?.Groups() ?? task.Machine ?? table.GetColumns(task.GroupColumn);
        IEnumerable<string> keys = groups.Count > 0 ? groups : columns
            .Where(static one => one.Type == ColumnType.Category || (one.IsInteger && !IsCalendar(one)))
            .Where(static one => one.Distinct is > 1 and <= MostRows / RowsPerSeries)
            .OrderBy(static one => (one.IsInteger, one.Distinct)).Take(MostKeys).Select(static one => one.Name);
        ColumnSpec[] time = (task.TimeColumn ?? table.Window?.TimeColumn?.Name) is not { } order ? [] :
        [
            .. TableProfile.Infer(table, task.ColumnTypes, table.ColumnNames.Except([table.GetColumn(order)])).Columns
                .Where(static column => column.Type == ColumnType.DateTime || column.Min is not null)
                .Select(static column => column.Type == ColumnType.DateTime ? column.ToSpec() : new(column.Name, ColumnKind.Number)),
        ];
        IEnumerable<ColumnSpec> texts = keys.Select(static key => new ColumnSpec(key, ColumnKind.Text));
        double[][] cells = ReadFirst(table, [.. numbers.Select(static one => one.ToSpec()), .. texts, .. time]);
        int[][] all = [[.. Enumerable.Range(0, cells[0].Length).OrderBy(row => time is [] ? 0 : cells[^1][row])]];
        double[][] names = cells[numbers.Length..^time.Length];
        int[][][] divisions = groups.Count > 0 ? [all, names.Aggregate(all, Divide)] : [all, .. names.Select(name => Divide(all, name))];
        return
        [
            .. numbers.Where((column, at) => divisions.Any(series =>
                    Rises(cells[at], 1, series, column, time.Length > 0) || Rises(cells[at], -1, series, column, time.Length > 0)))
                .Select(static column => column.Name),
        ];

        static int[][] Divide(int[][] series, double[] name) =>
            [.. series.SelectMany(rows => rows.GroupBy(row => name[row]).Select(static part => part.ToArray()))];
    }

    /// <summary>Returns the first cells of each column, with texts as their hashes.</summary>
    private static double[][] ReadFirst(Table table, ColumnSpec[] specs)
    {
        int wanted = Math.Min(MostRows, MostCells / specs.Length);
        List<double>[] own = Array.ConvertAll(specs, static _ => new List<double>());
        table.Group.Together(() =>
        {
            foreach (TableBatch batch in table.Read(specs))
            {
                foreach ((Column column, List<double> cells) in batch.Columns.Zip(own))
                {
                    if (column.Kind != ColumnKind.Text) cells.AddRange(column.Numbers);
                    else cells.AddRange(column.Texts.ToArray().Select(static text => (double)Identifier.Of(text).Hash));
                }

                if (own[0].Count >= wanted) break;
            }
        });
        int sent = (int)Math.Clamp(wanted - table.Group.Starts(own[0].Count)[table.Group.Rank], 0, own[0].Count);
        return Array.ConvertAll(own, cells => table.Group.Concat(cells.Take(sent).ToArray()));
    }

    // The hour or the day of the month wraps around within its known range.
    private static bool IsCalendar(ColumnProfile column) =>
        column is { IsInteger: true, Min: 0 or 1, Max: 12 or 23 or 24 or 30 or 31 or 52 or 53 or 59 };

    private static bool Rises(double[] values, int sign, int[][] series, ColumnProfile column, bool hasTime)
    {
        (int steps, int resets, int glitches, double ends, double total) = (0, 0, 0, 0, 0);
        List<double> run = [];
        foreach (int[] rows in series)
        {
            foreach (int row in rows)
            {
                double value = sign * values[row];
                if (!double.IsFinite(value)) continue;
                if (run is [.., var last] && value != last)
                {
                    if (value > last) steps++;
                    else if (last - value < ResetShare * (last - run[0])) glitches++;
                    else resets += EndRun();
                }

                run.Add(value);
                if ((resets + glitches) * StepsPerReset > values.Length) return false;
            }

            _ = EndRun();
        }

        // A table that is sorted by a measurement moves fastest in its tails, at the ends of a run.
        return steps >= (hasTime ? FewestOrderedSteps : FewestSteps) && steps >= (StepsPerReset * resets) + (StepsPerGlitch * glitches)
            && !(resets > 0 && IsCalendar(column)) && (hasTime || ends < 3 * total);

        int EndRun()
        {
            int tail = (run.Count + 19) / 20;
            if (run.Count > 2)
            {
                ends += (run[tail] - run[0] + run[^1] - run[^(tail + 1)]) * (run.Count - 1) / (2 * tail);
                total += run[^1] - run[0];
            }

            run.Clear();
            return 1;
        }
    }
}
