using Skein.Data.Csv;
using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>
/// A table that is ready for training: checked, split, and with preprocessing fitted on its training rows. It holds no rows itself. The
/// result does not depend on the file format or on how the rows are split into files. Immutable.
/// </summary>
public sealed class PreparedTable
{
    /// <summary>The share of rows that is held out if neither a split nor test data is given.</summary>
    public const double DefaultSplit = 0.2;

    // A threshold for rare false alarms needs more held-out rows than a metric does.
    private const double SplitWithoutTarget = 0.3;

    private readonly List<Notice> notices = [];
    private readonly TargetReader targets;
    private readonly bool isFold;

    /// <summary>Reads the table four to seven times, keeping a few bytes for each row, and any test data twice.</summary>
    /// <exception cref="InvalidDataException">
    /// The data is bad: a column is absent, a target is missing or constant, no column is usable, or a cell cannot be read.
    /// </exception>
    /// <exception cref="ArgumentException">The validation split is out of range, or the target is ignored.</exception>
    public PreparedTable(Table table, TableTask task)
    {
        ArgumentNullException.ThrowIfNull(table);
        ArgumentNullException.ThrowIfNull(task);
        if (task.Initial is not null) table = table.ForRetraining(task.Initial.Reading, task.Initial.Inputs);
        (Table, TestData, isFold) = (table, task.TestData, task.Fold is not null);
        task = task.WithSplitColumns(table);
        if (!task.HasTarget) task = task with { ValidationSplit = task.ValidationSplit ?? SplitWithoutTarget };
        TablePreprocessor? initial = task.Initial;
        if (initial is not null) task = KeptColumns.Select(table, task, initial.Columns.Select(static c => (c.Name, c.Type)), notices);
        string name = table.GetColumn(task.Target);
        Profile = Infer(table, task, name);
        notices.AddRange(Profile.Findings);
        // Sorted, so that the order of a file's columns, or a column that moved into folder names, does not change the model.
        ColumnProfile[] inputs = [.. Profile.Columns.Where(column => column.Name != name && column.Type != ColumnType.Identifier)
            .OrderBy(static column => LocalFiles.NaturalKey(Csv.NameLookup.Simplify(column.Name)), StringComparer.Ordinal)
            .ThenBy(static column => column.Name, StringComparer.Ordinal)];
        if (initial is not null) inputs = KeptColumns.ProfilesOf(initial, table, Profile);
        string[] unscored = task.HasTarget ? [] : UnscoredColumns.Find(table, task, inputs, notices);
        inputs = [.. inputs.ExceptBy(unscored, static column => column.Name)];
        bool isClassification = task.IsClassification
            ?? TargetFit.IsClassification(Profile.Columns.First(column => column.Name == name), Profile.Rows, notices);
        var targetSpec = new ColumnSpec(name, isClassification ? ColumnKind.Text : ColumnKind.Number);

        // Every pass must skip the same rows, so it must convert the same columns.
        Columns = [.. initial?.Inputs ?? inputs.Select(static column => column.ToSpec()), targetSpec];
        IEnumerable<TableBatch> labels = table.Read(table.Options.SkipBadRows ? Columns : [targetSpec]);
        (Target target, long[] classRows) = TargetFit.Count(targetSpec, labels, table, notices, task);
        targets = new TargetReader(target);
        if (Profile.Rows > classRows.Sum())
        {
            notices.Add(NoticeCode.UnusedRows, $"skipped {Profile.Rows - classRows.Sum()} row(s) without a value in '{name}'");
        }

        if (inputs.Length == 0) throw NoInputs();
        var split = new TableSplit(
            table, task with { TestData = TestData?.As(Profile.Reading) }, inputs, [.. Columns.SkipLast(1)], targets, classRows);
        (Split, Keys) = (split.Split, split.Keys);
        notices.AddRange(split.Notices);
        notices.AddRange(SplitCheck.Run(table, task, Profile, targets));

        Preprocessor = Fit(inputs, target, classRows.Length, task).With(task.Numbers);
        if (initial is null) NoteUnusedColumns(unscored);
        WarnOfClasses(classRows);
        TestRows = isFold ? split.Count(RowRole.Test) : TestData is null ? 0 : CountTestRows(TestData);
    }

    /// <summary>The data for training and validation.</summary>
    public Table Table { get; }

    /// <summary>The separate test data, or null.</summary>
    public Table? TestData { get; }

    /// <summary>The types of all columns but the ignored ones.</summary>
    public TableProfile Profile { get; }

    /// <summary>The columns that every pass over <see cref="Table"/> reads: all candidate inputs, then the target.</summary>
    public IReadOnlyList<ColumnSpec> Columns { get; }

    /// <summary>Divides the rows that have a target into training and validation rows.</summary>
    public ValidationSplit Split { get; }

    /// <summary>The preprocessing, fitted on the training rows.</summary>
    public TablePreprocessor Preprocessor { get; }

    /// <summary>The number of rows of <see cref="TestData"/> with a usable target.</summary>
    public long TestRows { get; }

    /// <summary>Decisions that the user should be shown, such as columns that were left out.</summary>
    public IReadOnlyList<string> Notices => notices.Texts(NoticeLevel.Note);

    internal IReadOnlyList<Notice> Findings => notices;

    /// <summary>Signs that the model or its metrics will mislead, such as a column that gives away the target.</summary>
    public IReadOnlyList<string> Warnings => notices.Texts(NoticeLevel.Warning);

    internal SplitKeys Keys { get; }

    /// <summary>Reads and encodes the training and validation rows in order, each with whether it is a validation row.</summary>
    public IEnumerable<(EncodedRows Rows, bool[] IsHeldOut)> Read() => Read(static role => role is RowRole.Training or RowRole.Validation);

    /// <summary>Reads and encodes the rows of the fold, or else those of any test data.</summary>
    internal IEnumerable<EncodedRows> ReadTest() => isFold ? Read(static role => role == RowRole.Test).Select(static batch => batch.Rows)
        : TestData is null ? []
        : Preprocessor.Read(TestData);

    /// <summary>Counts the rows of test data that were skipped, given the number that were kept.</summary>
    internal static Notice[] NoteSkipped(Table test, long kept) => test.Options.SkipBadRows
        && test.Read(new ColumnSpec(test.ColumnNames[0], ColumnKind.Text))
            .Sum(static batch => (long)batch.RowCount + batch.SkippedRows) - kept is > 0 and var skipped
            ? [new(NoticeCode.BadRows, $"skipped {skipped} bad row(s) of {test.Name}")]
            : [];

    internal static TableProfile Infer(Table table, TableTask task, string target)
    {
        if (task.Ignore.Any(column => table.GetColumn(column) == target))
        {
            throw new ArgumentException($"the target '{target}' is among the ignored columns: remove it from --ignore");
        }

        Dictionary<string, ColumnType> types = [];
        foreach ((string column, ColumnType type) in task.ColumnTypes) types[table.GetColumn(column)] = type;
        if (task is { HasTarget: true, IsClassification: { } classes }) types[target] = classes ? ColumnType.Category : ColumnType.Number;
        return TableProfile.Infer(table, types, task.Ignore);
    }

    // Whether a row is bad depends on all its columns.
    internal static ReadingGroup GroupOf(Table table, TableTask task) => table.Options.SkipBadRows ? ReadingGroup.Alone : task.Group;

    private IEnumerable<(EncodedRows Rows, bool[] IsHeldOut)> Read(Func<RowRole, bool> keeps)
    {
        int[] used = [.. Preprocessor.Inputs.Select(input => Columns.Index().First(column => column.Item.Name == input.Name).Index)];
        Func<double, RowRole> roleOf = Split.StartRoles(Table.Name);
        foreach (LabeledRows all in ReadLabeled(Columns).SelectMany(batch => batch.Chunks(Preprocessor.Width)))
        {
            RowRole[] roles = [.. all.Targets.Select(roleOf)];
            LabeledRows rows = roles.All(keeps) ? all : all.Where(row => keeps(roles[row]));
            if (rows.Targets.Length == 0) continue;
            float[] features = Preprocessor.Encode(Array.ConvertAll(used, index => rows.Columns[index]));
            yield return (new(features, rows.Targets), [.. roles.Where(keeps).Select(static role => role == RowRole.Validation)]);
        }
    }

    private IEnumerable<LabeledRows> ReadLabeled(IReadOnlyList<ColumnSpec> columns) =>
        Table.Read(columns).Select(batch => LabeledRows.Of(batch, targets, Table.Options));

    private TablePreprocessor Fit(ColumnProfile[] inputs, Target target, int classes, TableTask task)
    {
        ReadingGroup group = GroupOf(Table, task);
        FittedColumns[] shares = group.Run(() => FitShare(group.ShareOf(inputs), inputs.Length, target, task));
        notices.AddRange(shares.SelectMany(static share => share.Notices));
        double count = Split.TrainingRows;
        target = target.IsClassification
            ? target with { Shares = [.. Enumerable.Range(0, classes).Select(label => Split.TrainingRowsOf(label) / count)] }
            : shares[0].Scaled!;
        ColumnEncoder[] encoders = [.. shares.SelectMany(static share => share.Encoders)];
        if (task.Initial is { } initial) return KeptColumns.Extend(initial, encoders, target, Profile.Reading, notices);
        return encoders.Length > 0 ? new(encoders, target) { Reading = Profile.Reading } : throw NoInputs();
    }

    // A column's encoder depends only on that column and the target, so processes can divide the columns.
    private FittedColumns FitShare(ColumnProfile[] inputs, int allInputs, Target target, TableTask task)
    {
        var statistics = new TableStatistics(inputs, task.HasFirstRules, keepsConstants: !task.HasTarget);
        var leakage = new LeakageCheck(Split.TrainingRows, inputs.Length, allInputs);
        List<Notice> found = [];
        TargetStatistics? scale = target.IsClassification ? null : new(target);
        foreach ((LabeledRows rows, int[] training) in TrainingRows())
        {
            statistics.Add(rows.Columns, training);
            leakage.Add(rows, training);
            foreach (int row in training) scale?.Add(rows.Targets[row]);
        }

        if (statistics.NeedsSecondPass)
        {
            statistics = statistics.Again();
            foreach ((LabeledRows rows, int[] training) in TrainingRows()) statistics.Add(rows.Columns, training);
        }

        ColumnEncoder?[] encoders = statistics.Fit(found);
        for (int i = 0; i < encoders.Length && target.IsClassification; i++)
        {
            if (encoders[i] is not DateTimeEncoder { FlagsMissing: false } time || !leakage.HasEpisodes(i, time)) continue;
            encoders[i] = time.WithEpisodes();
            found.Add(NoticeCode.ModelChoice,
                $"'{target.Name}' changes rarely along '{time.Name}', so the default model is regularized more strongly");
        }

        IEnumerable<Notice> leaks =
            from column in encoders.Index()
            where task.HasTarget && column.Item is not null && leakage.GivesAway(column.Index, column.Item, target.IsClassification)
            where column.Item is not DateTimeEncoder { FlagsMissing: false }
            select new Notice(NoticeCode.TargetLeakage,
                $"column '{column.Item!.Name}' alone predicts '{target.Name}' almost perfectly, which suggests target leakage; if it is "
                + $"not known at prediction time, pass --ignore {column.Item.Name}{(task.Initial is null ? "" : " without --init-from")}");
        return new([.. encoders.OfType<ColumnEncoder>()], [.. found, .. leaks], scale?.Fit(task, mayBeSkewed: true));

        IEnumerable<(LabeledRows Rows, int[] Training)> TrainingRows()
        {
            Func<double, RowRole> roleOf = Split.StartRoles(Table.Name);
            return ReadLabeled([.. inputs.Select(static column => column.ToSpec()), Columns[^1]])
                .Select(rows => (rows, Enumerable.Range(0, rows.Targets.Length)
                    .Where(row => roleOf(rows.Targets[row]) == RowRole.Training).ToArray()));
        }
    }

    private void NoteUnusedColumns(string[] noted)
    {
        HashSet<string> used = [Preprocessor.Target.Name, .. noted, .. Preprocessor.Columns.Select(static column => column.Name)];
        IEnumerable<ColumnProfile> unused = Profile.Columns.Where(column => !used.Contains(column.Name));
        foreach (IGrouping<bool, ColumnProfile> group in unused.GroupBy(static column => column.Type == ColumnType.Identifier))
        {
            string names = string.Join(", ", group.Take(10).Select(static column => $"'{column.Name}'"))
                + (group.Count() > 10 ? ", …" : "");
            notices.Add(NoticeCode.UnusedColumn, group.Key
                ? $"left out {names}: an identifier does not generalize to new rows; --column NAME:TYPE overrides the type"
                : $"left out {names}: constant, empty, or without repeated values in the training rows");
        }
    }

    private void WarnOfClasses(long[] classRows)
    {
        Target target = Preprocessor.Target;
        IEnumerable<IGrouping<string, string>> spellings =
            target.Labels.Where(static label => label.Length > 1).GroupBy(LabelLookup.MeaningOf);
        if (spellings.FirstOrDefault(static same => same.Count() > 1) is { } alike)
        {
            notices.Add(
                NoticeCode.SuspectLabels, $"the labels '{alike.First()}' and '{alike.Last()}' are separate classes, but may mean the same");
        }

        string[] single = [.. target.Labels.Where((_, label) => classRows[label] == 1)];
        if (single.Length > 0)
        {
            notices.Add(NoticeCode.RareClass, $"{single.Length} class(es) of '{target.Name}' have only one row, such as '{single[0]}'");
        }
    }

    private long CountTestRows(Table test)
    {
        long rows = 0, unknown = 0;
        foreach (EncodedRows batch in Preprocessor.Read(test))
        {
            rows += batch.Targets.Length;
            if (Preprocessor.Target.IsClassification) unknown += batch.Targets.AsSpan().Count(-1);
        }

        notices.AddRange(NoteSkipped(test, rows));
        if (unknown == rows) throw new InvalidDataException($"{test.Name} has no row with a label or value that the model could predict");
        if (unknown > 0)
        {
            notices.Add(
                NoticeCode.UnknownLabels, $"the test metrics leave out {unknown} row(s) of {test.Name} with labels unseen in training");
        }

        return rows - unknown;
    }

    private InvalidDataException NoInputs() => new(
        $"{Table.Name} has no column to learn from: all but the target are ignored, constant or identifiers; --column NAME:TYPE overrides "
        + "a type");

    /// <summary>The encoders of some columns, and a regression's target with its scale.</summary>
    private sealed record FittedColumns(ColumnEncoder[] Encoders, Notice[] Notices, Target? Scaled);
}
