using System.Runtime.InteropServices;
using Skein.Data.Csv;

namespace Skein.Data.Preprocessing;

/// <summary>
/// Decides the role of every row of a table, so that no duplicate, group or later time is on both sides of its split. It keeps 4 bytes for
/// each row, and up to 12 more with duplicates, groups and times. Immutable.
/// </summary>
internal sealed class TableSplit
{
    // A plain table of more rows is first searched for duplicates in a sample of this size.
    private const int SampledRows = 1 << 20;
    private const int FewValues = 20, FewColumns = 5, FewGroups = 5, FewLevels = 50;
    private const string ByChance =
        "the columns have so few values that new rows will be duplicates too, so duplicates are split like other rows";

    private readonly List<Notice> notices = [];
    private readonly Table table;
    private readonly TableTask task;
    private readonly ColumnSpec[] inputs;
    private readonly RowScan scan;
    private readonly RowKeys keys;
    private readonly RowRole[] roles;
    private readonly ScannedRow[] testRows;
    private readonly bool findsCopies;
    private readonly ColumnProfile[] varied;

    /// <summary>Reads the table once or twice, and any test data once.</summary>
    /// <param name="table">The training data.</param>
    /// <param name="task">Says how to split it.</param>
    /// <param name="profiles">The model's input columns.</param>
    /// <param name="inputs">The requests with which other passes read them.</param>
    /// <param name="targets">Reads the target.</param>
    /// <param name="classRows">The number of rows of each class; one entry for regression.</param>
    /// <exception cref="InvalidDataException">A time is bad, or there are too few rows, groups or times.</exception>
    public TableSplit(
        Table table, TableTask task, IReadOnlyList<ColumnProfile> profiles, ColumnSpec[] inputs, TargetReader targets, long[] classRows)
    {
        (this.table, this.task, this.inputs) = (table, task, inputs);
        var holdOut = HoldOut.Of(task.ValidationSplit, task.Seed, task.TestData is not null);
        int rows = classRows.Sum() <= Array.MaxLength
            ? (int)classRows.Sum()
            : throw new InvalidDataException($"{table.Name} has {classRows.Sum():N0} rows, and the limit is {Array.MaxLength:N0}");
        notices.AddRange(task.Notices);
        varied =
        [
            .. profiles.Where(column => column.Distinct + Math.Min(1, column.Missing) != 1
                && (task.TestData ?? table).FindColumn(column.Name) is not null),
        ];
        findsCopies = !task.HasFirstRules && !RepeatByChance(varied, rows);
        if (!task.HasFirstRules && !findsCopies && varied.Length > 0) notices.Add(NoticeCode.Duplicates, ByChance);

        ColumnSpec? group = task.GroupColumn is { } name ? new(table.GetColumn(name), ColumnKind.Text) : null;
        scan = new([.. inputs.Where(spec => findsCopies && varied.Any(column => column.Name == spec.Name))], group, TimeSpec(), targets);
        testRows = task.TestData is { } test ? [.. scan.Read(test, inputs).Where(static row => row.Label >= 0)] : [];
        roles = new RowRole[rows];
        keys = ReadKeys(task is { GroupColumn: null, TimeColumn: null } ? 1 + (rows / SampledRows) : 1);
        NoteUnusable();
        int unusable = Count(RowRole.LeftOut);
        Assign(holdOut, targets);
        if (Count(RowRole.LeftOut) - unusable is > 0 and var straddling)
        {
            notices.Add(NoticeCode.UnusedRows,
                $"left out {straddling:N0} row(s), so that no {(keys.HasGroups ? "group" : "duplicate")} is both trained on and held out");
        }

        if (Count(RowRole.Training) == 0 || (Count(RowRole.Validation) == 0 && task.Folds is null))
        {
            throw new InvalidDataException($"{table.Name} has too few rows to hold any out: add rows");
        }

        Split = new(classRows, keys.Labels, roles);
        WarnOfUntrainedClasses(targets.Labels, classRows);
        if (keys.HasGroups && task.TestData is null && Count(RowRole.Validation) > 0
            && keys.Of(roles, RowRole.Validation).Units!.Distinct().Count() is < FewGroups and var few)
        {
            notices.Add(NoticeCode.FewHeldOut, $"only {few} group(s) of '{group!.Name}' are held out, so " + (task.HasTarget
                ? "the metrics are uncertain: --folds K scores all groups"
                : "the threshold is uncertain, and the detector has not learned their normal state"));
        }
    }

    public ValidationSplit Split { get; }

    /// <summary>The keys of the splits. Those of the test rows describe the validation rows if there are no others.</summary>
    public SplitKeys Keys => new(role => role != RowRole.Test || task.Fold is not null ? keys.Of(roles, role)
        : task.TestData is null ? keys.Of(roles, RowRole.Validation)
        : TestKeys());

    public IReadOnlyList<Notice> Notices => notices;

    public int Count(RowRole role) => MemoryMarshal.AsBytes(roles.AsSpan()).Count((byte)role);

    private static bool IsCoarse(ColumnProfile column) => column.Type is ColumnType.Category or ColumnType.Boolean
        || (column.Type == ColumnType.Number && (column.IsInteger || column.Distinct <= FewValues));

    // With fewer possible rows than actual ones, equal rows are separate observations. Holding out whole combinations would measure the
    // model on unseen ones, which new data will hardly have.
    private static bool RepeatByChance(ColumnProfile[] columns, int rows) =>
        columns.All(IsCoarse) && columns.Aggregate(1.0, static (product, column) => product * column.Distinct) <= rows;

    // A row that makes up a tenth of the table, such as one of zeros, is a common case rather than a copy.
    private static int MostCopies(int rows) => Math.Max(FewValues, rows / 10);

    // Two groups whose hashes collide only stay on the same side.
    private static int UnitOf(ulong group, int row) => group == RowScan.Missing ? row : (int)group | int.MinValue;

    private ColumnSpec? TimeSpec()
    {
        if (task.TimeColumn is null) return null;
        string name = table.GetColumn(task.TimeColumn);
        if (Array.Find(inputs, spec => table.FindColumn(spec.Name) == name) is { } input) return input;
        return TableProfile.Infer(table, task.ColumnTypes, table.ColumnNames.Except([name])).Columns[0].ToSpec();
    }

    /// <summary>Reads the keys, and marks the rows that are in the test data or have no time.</summary>
    /// <param name="interval">Looks for duplicates among one in so many hashes first, which bounds the memory if there are none.</param>
    private RowKeys ReadKeys(int interval)
    {
        int rows = roles.Length, row = 0;
        var labels = new short[rows];
        ulong[]? groups = task.GroupColumn is null ? null : new ulong[rows];
        // Neighbouring windows share most of their rows, so a series without times is split by the order of its rows.
        bool isInOrder = table.Window is not null && task is { GroupColumn: null, TimeColumn: null };
        double[]? times = task.TimeColumn is null && !isInOrder ? null : new double[rows];
        List<ulong> prints = new(findsCopies ? rows / interval : 0);
        HashSet<ulong> tested = [.. findsCopies ? testRows.Select(static one => one.Print) : []];
        List<(int Row, ulong Print)> inTest = [];
        foreach (ScannedRow scanned in scan.Read(table, inputs, PreparedTable.GroupOf(table, task)))
        {
            if (row == rows || scanned.Label < 0) throw ValidationSplit.Changed(table.Name);
            labels[row] = scanned.Label;
            groups?[row] = scanned.Group;
            times?[row] = isInOrder ? row : scanned.Time;
            if (findsCopies && scanned.Print % (ulong)interval == 0) prints.Add(scanned.Print);
            if (times is not null && double.IsNaN(times[row])) roles[row] = RowRole.LeftOut;
            else if (tested.Contains(scanned.Print)) inTest.Add((row, scanned.Print));
            row++;
        }

        if (row < rows)
        {
            throw times is null || !table.Options.SkipBadRows
                ? ValidationSplit.Changed(table.Name)
                : new InvalidDataException($"--time-column '{task.TimeColumn}' of {table.Name} has unreadable cells: correct them");
        }

        int[]? copies = RowScan.FirstRows(CollectionsMarshal.AsSpan(prints), MostCopies(rows));
        if (copies is not null && interval > 1) return ReadKeys(interval: 1);
        int different = prints.Where((print, at) => at == 0 || print != prints[at - 1]).Count();
        int unique =
            prints.Where((print, at) => (at == 0 || print != prints[at - 1]) && print != prints.ElementAtOrDefault(at + 1)).Count();
        if (different < prints.Count && HasFewCombinations(prints.Count, different, unique))
        {
            copies = null;
            notices.Add(NoticeCode.Duplicates, ByChance);
        }
        else if (inTest.Count > 0)
        {
            MarkTested(inTest, twinShare: 1 - ((double)unique / Math.Max(1, prints.Count)));
        }

        int repeated = copies?.Where(static (first, row) => first != row).Count() ?? 0;
        if (repeated > 0)
        {
            notices.Add(
                NoticeCode.Duplicates, $"{repeated:N0} row(s) duplicate the features of another, and stay on its side of the split");
        }

        if (groups is null) return new(labels, copies, times);
        NoteGroups(groups);
        // Before FirstRows sorts the hashes.
        int[] units = [.. groups.Select(UnitOf)];
        int[] firstRows = Join(RowScan.FirstRows(groups, rows) ?? [.. Enumerable.Range(0, rows)], copies);
        return new(labels, Array.ConvertAll(firstRows, first => units[first]), times, HasGroups: true);
    }

    // Skewed or related columns, such as a city and its country, have fewer combinations than their values suggest. Unlike copying, chance
    // leaves many of them unique.
    private bool HasFewCombinations(long rows, long different, long unique) => varied.Length <= FewColumns && varied.All(IsCoarse)
        && (rows >= FewValues * different
            || (rows >= 2 * different && 4 * unique >= different && varied.All(static column => column.Distinct <= FewLevels)));

    /// <summary>Marks the rows that the test data repeats, unless new data would repeat them as often (Good 1953).</summary>
    /// <param name="inTest">Those rows.</param>
    /// <param name="twinShare">The share of the table's rows that equal another of them.</param>
    private void MarkTested(List<(int Row, ulong Print)> inTest, double twinShare)
    {
        var counts = inTest.CountBy(static one => one.Print).ToDictionary();
        double expected = twinShare * testRows.Length;
        int repeats = testRows.Count(one => counts.ContainsKey(one.Print));
        if (varied.All(IsCoarse) && repeats <= expected + (3 * Math.Sqrt(expected)))
        {
            notices.Add(NoticeCode.Duplicates,
                $"{repeats:N0} test row(s) duplicate a training row, as many as chance explains, so those are trained on");
            return;
        }

        foreach ((int row, ulong print) in inTest)
        {
            if (counts[print] <= MostCopies(roles.Length)) roles[row] = RowRole.Test;
        }
    }

    /// <summary>Merges the groups that share a duplicate, unless that chains most of them together.</summary>
    private int[] Join(int[] groups, int[]? copies)
    {
        if (copies is null) return groups;
        int[] parents = [.. groups];
        for (int row = 0; row < parents.Length; row++)
        {
            (int one, int other) = (Root(row), Root(copies[row]));
            parents[Math.Max(one, other)] = Math.Min(one, other);
        }

        int[] joined = [.. Enumerable.Range(0, parents.Length).Select(Root)];
        if (Largest(joined) <= Math.Max(joined.Length / 3, Largest(groups))) return joined;
        notices.Add(NoticeCode.DuplicateLeakage,
            $"many groups of '{task.GroupColumn}' share rows with equal features, so such duplicates are on both sides of the split; if "
            + "they are copies, the metrics are too good");
        return groups;

        int Root(int row)
        {
            while (parents[row] != row) row = parents[row] = parents[parents[row]];
            return row;
        }

        static int Largest(int[] units) => units.CountBy(static unit => unit).Max(static unit => unit.Value);
    }

    private void NoteGroups(ulong[] groups)
    {
        bool isInput = inputs.Any(input => table.FindColumn(input.Name) == table.FindColumn(task.GroupColumn!));
        notices.Add(NoticeCode.UnusedColumn, isInput
            ? $"'{task.GroupColumn}' groups the rows, and stays an input because the initial model reads it"
            : $"'{task.GroupColumn}' only groups the rows, and is not an input of the model");
        int missing = groups.AsSpan().Count(RowScan.Missing);
        if (missing == groups.Length) throw new InvalidDataException($"--group-column '{task.GroupColumn}' of {table.Name} is empty");
        if (missing > 0)
        {
            notices.Add(NoticeCode.MissingValues, $"{missing:N0} row(s) have no '{task.GroupColumn}', and each is a group of its own");
        }

        HashSet<ulong> shared = [.. testRows.Select(static row => row.Group).Where(static group => group != RowScan.Missing)];
        shared.IntersectWith(groups);
        if (shared.Count == 0) return;
        notices.Add(NoticeCode.GroupLeakage,
            $"{shared.Count:N0} group(s) of '{task.GroupColumn}' are in both {table.Name} and {task.TestData!.Name}, so the test metrics "
            + "do not show how the model does on new groups");
    }

    private void NoteUnusable()
    {
        if (Count(RowRole.LeftOut) is > 0 and var timeless)
        {
            if (!table.Options.SkipBadRows || timeless == roles.Length)
            {
                throw new InvalidDataException(
                    $"--time-column '{task.TimeColumn}' is empty in {timeless:N0} row(s) of {table.Name}, first in data row "
                    + $"{Array.IndexOf(roles, RowRole.LeftOut) + 1:N0}: fill them in, or pass --skip-bad-rows to leave them out");
            }

            notices.Add(NoticeCode.UnusedRows, $"skipped {timeless:N0} row(s) without a value in '{task.TimeColumn}'");
        }

        if (Count(RowRole.Test) is var tested && (tested > 0 || task.TestsOnTrainingFiles))
        {
            bool coversAll = task.TestsOnTrainingFiles || Count(RowRole.Training) < 2;
            notices.Add(NoticeCode.DuplicateLeakage, coversAll
                ? $"the test data {task.TestData!.Name} duplicates the training data, so the test metrics come from rows that were trained "
                    + "on and are too good: remove --test-data to hold rows out"
                : $"{tested:N0} row(s) of {table.Name} duplicate the features of a row in {task.TestData!.Name}, and are not trained on");
            MemoryMarshal.AsBytes(roles.AsSpan()).Replace((byte)RowRole.Test, (byte)(coversAll ? RowRole.Training : RowRole.LeftOut));
        }

        if (keys.Times is null || testRows.Length == 0) return;
        double latest = keys.Of(roles, RowRole.Training).Times!.Max();
        if (testRows.Count(row => row.Time <= latest) is > 0 and var early)
        {
            notices.Add(NoticeCode.TimeLeakage,
                $"{early:N0} row(s) of {task.TestData!.Name} are not later in '{task.TimeColumn}' than the training data, so the test "
                + "metrics do not show how the model does on later data");
        }
    }

    // A split by group or time cannot be stratified. Retraining has a note of its own for the classes that the data lacks.
    private void WarnOfUntrainedClasses(IReadOnlyList<string> labels, long[] classRows)
    {
        string[] untrained = [.. labels.Where((_, label) => classRows[label] > 0 && Split.TrainingRowsOf(label) == 0)];
        if (untrained.Length == 0) return;
        notices.Add(NoticeCode.RareClass,
            $"no row of the class(es) {NameLookup.List(untrained)} is trained on, because all are held out or left out, so the model "
            + "cannot learn them: with --folds K, the saved model trains on all rows");
    }

    private void Assign(HoldOut holdOut, TargetReader targets)
    {
        if (task.Folds is { } folds)
        {
            // The fit on all rows plans the folds too, so that too few groups or times are refused before anything is trained.
            RowKeys usable = keys.Of(roles, RowRole.Training);
            if (task.Fold is { } fold) keys.Divide(roles, _ => usable.Fold(fold, folds, task.Seed));
            else for (int each = 0; each < (usable.Times is null ? 1 : folds); each++) usable.Fold(each, folds, task.Seed);
            if (usable is { HasGroups: true, Times: not null })
            {
                notices.Add(NoticeCode.UnusedRows, "in each fold, a group with rows before and after the cut keeps only those of one side");
            }
        }
        else if (task.ValidationData is { } validation)
        {
            int first = roles.Length - new RowScan([], null, null, targets).Read(validation, inputs).Count();
            MemoryMarshal.AsBytes(roles.AsSpan(first)).Replace((byte)RowRole.Training, (byte)RowRole.Validation);
            HashSet<int> held = [.. keys.HasGroups ? [] : keys.Units?[first..] ?? []];
            for (int row = 0; row < first && held.Count > 0; row++)
            {
                if (held.Contains(keys.Units![row])) roles[row] = RowRole.LeftOut;
            }
        }
        else
        {
            bool onlyStops = task is { TestData: not null, ValidationSplit: null };
            keys.Divide(roles, usable => onlyStops ? usable.HoldOutForStopping(task.Seed) : holdOut.Roles(usable));
        }
    }

    private RowKeys TestKeys()
    {
        int[]? groups = testRows.Any(static row => row.Group != RowScan.Missing)
            ? [.. testRows.Select(static (row, index) => UnitOf(row.Group, index))]
            : null;
        return new(
            Array.ConvertAll(testRows, static row => row.Label),
            groups ?? RowScan.FirstRows(Array.ConvertAll(testRows, static row => row.Print), MostCopies(testRows.Length)),
            testRows.Any(static row => double.IsNaN(row.Time)) ? null : Array.ConvertAll(testRows, static row => row.Time),
            HasGroups: groups is not null);
    }
}
