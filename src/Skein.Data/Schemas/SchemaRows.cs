using Skein.Data.Anomalies;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Schemas;

/// <summary>A table's labeled rows in memory, checked against a schema.</summary>
/// <param name="Schema">The schema.</param>
/// <param name="Table">The table.</param>
/// <param name="Inputs">The cells of <see cref="DataSchema.Inputs"/>.</param>
/// <param name="Targets">Each row's class index or number.</param>
/// <param name="Sources">Each row's client, in a simulation that splits by a column; otherwise null.</param>
internal sealed record SchemaRows(DataSchema Schema, Table Table, Column[] Inputs, double[] Targets, Column? Sources)
{
    // These notices describe the columns and classes that a model of this table alone would have.
    private static readonly NoticeCode?[] OfOwnModel =
        [NoticeCode.UnusedColumn, NoticeCode.ChangedVocabulary, NoticeCode.ModelChoice, NoticeCode.RareClass, NoticeCode.BadRows];

    /// <summary>Each row's combination of the group columns, which is empty if all are missing; null without such columns.</summary>
    public string[]? Groups { get; private init; }

    /// <summary>The inputs whose cells were replaced by missing values, so that nothing can be computed from them.</summary>
    public string[] Withheld { get; private init; } = [];

    /// <summary>The inputs before any was withheld. They serve only to recognize a row at its own site.</summary>
    public Column[] OriginalInputs { get; } = Inputs;

    /// <summary>The number of rows before those of the validation files.</summary>
    public int FirstValidation { get; private init; }

    /// <inheritdoc cref="OpenedTables.Validation"/>
    private Table? Validation { get; init; }

    /// <summary>Reads a table that has the schema's columns in any order, and perhaps others.</summary>
    /// <remarks>Its last files may be those of <paramref name="validation"/>.</remarks>
    /// <exception cref="InvalidDataException">A column is missing, a label is unknown, or a row is bad.</exception>
    public static SchemaRows Read(
        DataSchema schema, Table table, string? sourceColumn, Action<Notice> notice, ColumnRoles? roles = null, Table? validation = null,
        bool requiresSources = true)
    {
        SchemaColumn[] inputs = [.. schema.Inputs];
        var reader = new TargetReader(schema.ToTarget());
        List<ColumnSpec> specs = [.. inputs.Select(Request)];
        if (sourceColumn is not null) specs.Add(new ColumnSpec(sourceColumn, ColumnKind.Text));
        string[] groups = table.GetColumns(roles?.Group);
        specs.AddRange(groups.Select(static name => new ColumnSpec(name, ColumnKind.Text)));
        specs.Add(reader.Spec);
        List<Column[]> parts = [];
        List<double> targets = [];
        long skipped = 0;
        int firstValidation = 0;
        foreach (TableBatch batch in table.Read(specs))
        {
            double[] values = reader.Read(batch.Columns[^1]);
            int[] kept = [.. Enumerable.Range(0, values.Length).Where(row => !table.Options.SkipBadRows || !double.IsNaN(values[row]))];
            foreach (int row in kept)
            {
                if (ProblemOf(batch, row, values[row]) is { } problem) throw new InvalidDataException($"{batch.Locate(row)}: {problem}");
            }

            skipped += batch.SkippedRows + values.Length - kept.Length;
            parts.Add([.. batch.Columns.Select(column => column.Take(kept))]);
            targets.AddRange(kept.Select(row => values[row]));
            if (validation?.Files.Contains(batch.File) != true) firstValidation = targets.Count;
        }

        string withTarget = schema.HasTarget ? $" with a value in '{schema.Target.Name}'" : "";
        if (firstValidation == 0) throw new InvalidDataException($"{table.Name} has no row{withTarget}");
        foreach (Notice found in table.Findings) notice(found);
        if (skipped > 0) notice.Invoke(NoticeCode.BadRows, $"skipped {Plural.Count(skipped, "bad row")} of {table.Name}");
        Column[] all = [.. specs.Select((_, index) => Column.Concat(parts.ConvertAll(part => part[index])))];
        var rows = new SchemaRows(schema, table, all[..inputs.Length], [.. targets], sourceColumn is null ? null : all[inputs.Length])
        {
            Groups = groups is [] ? null : Combine(all[^(groups.Length + 1)..^1]),
            FirstValidation = firstValidation,
            Validation = validation,
        };
        return rows.Withhold([.. groups, .. ColumnRoles.SplitLists(roles?.Ignored ?? [], table).Select(table.GetColumn)], notice);

        ColumnSpec Request(SchemaColumn column) =>
            new(column.Name, column.Type.ToKind()) { DayFirst = table.Options.IsolatesRows ? column.DayFirst : null };

        string? ProblemOf(TableBatch batch, int row, double target)
        {
            Column labels = batch.Columns[^1];
            if (double.IsNaN(target)) return $"the target '{labels.Name}' is missing or out of range; correct it, or pass --skip-bad-rows";
            bool isUnknown = labels.Kind == ColumnKind.Text && target < 0;
            if (isUnknown) return $"the target '{labels.Name}' is {schema.UnknownLabel(labels.Texts[row]!)}";
            for (int i = 0; i < inputs.Length; i++)
            {
                int length = inputs[i].Type == ColumnType.Vector ? batch[i].Vectors[row]?.Length ?? 0 : 0;
                if (length > 0 && length != inputs[i].Length) return $"'{inputs[i].Name}' has {length} numbers, not {inputs[i].Length}";
            }

            bool lacksSource = sourceColumn is not null && batch[inputs.Length].Texts[row] is null;
            return requiresSources && lacksSource ? $"'{sourceColumn}' is missing" : null;
        }
    }

    /// <summary>Returns a plan with a federation's inputs and target, of whose classes a party's table may lack some.</summary>
    /// <exception cref="InvalidDataException">A column is absent.</exception>
    /// <exception cref="ArgumentException">A column has two purposes.</exception>
    public static TablePlan Plan(TablePlan asked, Table table, IEnumerable<(string Name, ColumnType Type)> inputs, Target target)
    {
        var types = inputs.ToDictionary(column => table.GetColumn(column.Name), static column => column.Type);
        asked.Roles.Check(table);
        ColumnRoles roles = asked.Roles with
        {
            IsClassification = target.IsClassification,
            Types = types,
            Ignored = [.. table.ColumnNames.Except([.. types.Keys, table.GetColumn(target.Name)])],
        };
        TablePlan plan = asked with { Roles = roles };
        return target.IsAbsent ? DetectorPlan.From(plan, learnsContext: false) : plan with { InitialTarget = target };
    }

    /// <summary>Splits and checks the table as <c>skein train</c> does, with the schema's columns, types and classes.</summary>
    /// <param name="asked">The options of the split.</param>
    /// <param name="test">Separate test data, or null.</param>
    /// <param name="notice">Is told of the findings.</param>
    /// <param name="follows">Says whether a found leak changes the split; null for never.</param>
    /// <exception cref="InvalidDataException">A column of the split is bad, or there are too few rows, groups or times.</exception>
    public TableDraft Split(TablePlan asked, Table? test, Action<Notice> notice, Func<SplitLeak, bool>? follows = null)
    {
        TablePlan plan = Plan(asked, Table, Schema.Inputs.Select(static column => (column.Name, column.Type)), Schema.ToTarget());
        TableDraft draft = Split(plan, test);
        SplitLeak? leak = draft.Find<SplitLeak>();
        if (leak is not null && follows?.Invoke(leak) == true && TrySplitByLeak(plan with { Leak = leak }, draft) is { } separated)
        {
            draft = separated;
            notice.Invoke(NoticeCode.HeldOutRows, $"the rows are not held out at random, because {leak.Describe(Schema.Target.Name)}");
        }

        foreach (Notice found in draft.Notices.Where(static found => !OfOwnModel.Contains(found.Kind)))
        {
            notice(found.Kind == NoticeCode.TargetLeakage
                ? new(NoticeCode.TargetLeakage, $"{found.Text} when you write the schema")
                : found);
        }

        return draft;
    }

    private TableDraft Split(TablePlan plan, Table? test)
    {
        // The federation fits the encoders, from the statistics of all sites.
        TableStage[] stages = [.. plan.Stages.Splitting.Select(AdaptToSite), .. plan.Stages.Checks, new VariationCheck()];
        return TablePreparation.RunAlone(plan, new(Table, test) { Validation = Validation }, stages);
    }

    /// <summary>Returns null if the split fails, or leaves a class or a client without training rows. The finding is a heuristic.</summary>
    private TableDraft? TrySplitByLeak(TablePlan plan, TableDraft random)
    {
        try
        {
            TableDraft separated = Split(plan, test: null);
            return ListTrained(separated).IsSupersetOf(ListTrained(random)) ? separated : null;
        }
        catch (InvalidDataException)
        {
            return null;
        }
    }

    /// <summary>Returns the indices of the classes and the names of the clients that have training rows.</summary>
    private HashSet<object> ListTrained(TableDraft draft)
    {
        HashSet<object> trained = [];
        foreach ((int row, RowRole role) in Targets.Select(draft.Split.Sides.StartRoles("the data")).Index())
        {
            if (role != RowRole.Training) continue;
            if (draft.Target.IsClassification) trained.Add(Targets[row]);
            if (Sources?.Texts[row] is { } client) trained.Add(client);
        }

        return trained;
    }

    // A federation has no --folds to advise, and its coordinator finds the target's limits.
    private TableStage AdaptToSite(TableStage stage) => stage switch
    {
        SplitStage split when Schema.HasTarget => new SplitStage
        {
            DefaultShare = split.DefaultShare,
            EffectOfFewGroups = "the metrics on them are uncertain: add further groups",
        },
        TargetStage => new TargetStage(),
        _ => stage,
    };

    /// <summary>Returns each row's name of its group.</summary>
    public static string[] Combine(Column[] groups) =>
        [.. Enumerable.Range(0, groups[0].Length).Select(row => string.Join('\0', groups.Select(one => one.Texts[row])).TrimEnd('\0'))];

    private static Column Blank(Column column) => new(column.Name, column.Kind, column.Kind switch
    {
        ColumnKind.Text => new string?[column.Length],
        ColumnKind.Vector => new double[]?[column.Length],
        _ => Enumerable.Repeat(double.NaN, column.Length).ToArray(),
    });

    private SchemaRows Withhold(string[] columns, Action<Notice> notice)
    {
        if (Schema.HasTarget && columns.Contains(Table.GetColumn(Schema.Target.Name)))
        {
            throw new InvalidDataException($"the federation predicts '{Schema.Target.Name}': remove it from --group-column and --ignore");
        }

        string[] inputs = [.. Schema.Inputs.Select(static input => input.Name)];
        string[] withheld = Array.FindAll(inputs, name => columns.Contains(Table.GetColumn(name)));
        foreach (string name in withheld)
        {
            notice.Invoke(NoticeCode.WithheldColumn,
                $"'{name}' is an input of the coordinator's schema, but a group or ignored column here, so this site trains as if it were "
                + "empty: have it removed from the schema, or leave it empty when you predict");
        }

        Column[] cells = [.. inputs.Zip(Inputs, (name, own) => withheld.Contains(name) ? Blank(own) : own)];
        return this with { Inputs = cells, Withheld = withheld };
    }
}
