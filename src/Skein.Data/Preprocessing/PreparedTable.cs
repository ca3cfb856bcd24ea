using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing;

/// <summary>
/// A table that is ready for training: checked, split, and with preprocessing fitted on its training rows. It holds no rows itself. The
/// result does not depend on the file format or on how the rows are split into files. Immutable.
/// </summary>
public sealed class PreparedTable
{
    /// <summary>The share of rows that is held out if neither a split nor test data is given.</summary>
    public const double DefaultSplit = 0.2;

    private readonly TableSplit split;

    /// <summary>Reads the table and any test data, and keeps a few bytes for each row.</summary>
    /// <exception cref="InvalidDataException">
    /// The data is bad: a column is absent, a target is missing or constant, no column is usable, or a cell cannot be read.
    /// </exception>
    /// <exception cref="ArgumentException">The validation split is out of range, or the target is ignored.</exception>
    public PreparedTable(Table table, TableTask task)
        : this(ProgramRules.Prepare(table, task, PrepareWhole)) => TestData = task.TestData;

    private PreparedTable(TableDraft draft)
    {
        Table = draft.Table;
        TestData = draft.Test;
        Profile = draft.Profile;
        Columns = draft.Columns;
        Preprocessor = draft.Preprocessor;
        Findings = draft.Notices;
        Decisions = draft.Find<TableDecisions>();
        split = draft.Split;
        int[] ownRows = [split.CountOwn(RowRole.Training), split.CountOwn(RowRole.Validation), split.CountOwn(RowRole.Test)];
        Fitted = new(Table, draft.Test, Columns, Preprocessor, Split, ownRows)
        {
            Weights = draft.Find<MeanWeights>(),
            IsFold = draft.Plan.Fold is not null,
        };
        Rules = draft.Plan.Rules;
        Usage = ColumnUsage.Of(draft, Preprocessor.Columns.Select(static column => (column.Name, column.Type)));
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
    public ValidationSplit Split => split.Sides;

    /// <summary>The preprocessing, fitted on the training rows.</summary>
    public TablePreprocessor Preprocessor { get; }

    /// <summary>The number of rows of <see cref="TestData"/> with a usable target.</summary>
    public long TestRows => split.TestRows;

    /// <summary>Decisions that the user should be shown, such as columns that were left out.</summary>
    public IReadOnlyList<string> Notices => Findings.Texts(NoticeLevel.Note);

    /// <summary>Signs that the model or its metrics will mislead, such as a column that gives away the target.</summary>
    public IReadOnlyList<string> Warnings => Findings.Texts(NoticeLevel.Warning);

    internal IReadOnlyList<Notice> Findings { get; }

    internal ColumnUsage Usage { get; }

    internal DataRuleSet Rules { get; }

    /// <summary>What a run stores of this table; null if it was not prepared for one.</summary>
    internal TableDecisions? Decisions { get; }

    internal FittedTable Fitted { get; }

    /// <summary>Whether a <see cref="RowBlock"/> can be encoded by itself. The rows of a window depend on earlier ones.</summary>
    internal bool HasIndependentRows => Table.Window is null && !Fitted.IsFold;

    /// <summary>The keys of the rows that this rank reads.</summary>
    internal SplitKeys Keys => split.KeysByRole;

    /// <summary>Whether the rows with a target are so many that ranks divide them.</summary>
    internal bool IsLarge => split.Keys.IsLarge;

    /// <summary>Reads and encodes the training and validation rows in order, each with whether it is a validation row.</summary>
    internal IEnumerable<(EncodedRows Rows, bool[] IsHeldOut)> Read() => Fitted.Read(begin: null);

    /// <summary>Runs all stages of a plan, or follows a run's decisions, and returns this rank's share of the table. Collective.</summary>
    internal static PreparedTable Prepare(TablePlan plan, OpenedTables files, ReadingGroup group, RunDecisions? decisions = null) =>
        new(DecidedTables.Prepare(plan, files, plan.Stages.All, group, decisions));

    // A program's processes only share the work. Afterwards each can read all rows.
    private static TableDraft PrepareWhole(Table table, TableTask task)
    {
        ArgumentNullException.ThrowIfNull(table);
        ArgumentNullException.ThrowIfNull(task);
        TablePlan plan = task.ToPlan();
        Table? test = task.TestData is null ? null : task.ApplyRules(task.TestData);
        var files = new OpenedTables(task.ApplyRules(table), test);
        TableDraft draft = TablePreparation.Run(plan, files, plan.Stages.All, task.Group);
        draft.Release();
        TableSplit whole = TableSplitter.Gather(draft.Split, draft.ClassRows);
        draft.Set(whole);
        draft.Table = draft.Table.Whole;
        draft.Test = draft.Test?.Whole;
        return draft;
    }
}
