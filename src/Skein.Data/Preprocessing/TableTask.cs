using System.ComponentModel;
using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>Says what to learn from a table. Immutable.</summary>
/// <param name="Target">The column to predict. Letter case, spaces, hyphens and underscores need not match.</param>
public sealed record TableTask(string Target)
{
    /// <summary>The <see cref="MostSmallRows"/> of data rules 3.</summary>
    internal const int SmallTableRows = 50_000;

    /// <summary>
    /// True for classification and false for regression. Null classifies text, booleans, two values, and up to 20 different whole numbers.
    /// </summary>
    public bool? IsClassification { get; init; }

    /// <summary>Separate data for the final metrics. Null reports them on the validation rows.</summary>
    public Table? TestData { get; init; }

    /// <summary>The share of rows held out for early stopping, above 0 and below 1. Default: 0.2, or 0.1 with test data.</summary>
    public double? ValidationSplit { get; init; }

    /// <summary>
    /// The column whose rows with one value stay on one side of the split, or null. The model does not see it. With several, as in
    /// <c>store,item</c>, each combination of values is a group.
    /// </summary>
    public string? GroupColumn { get; init; }

    /// <summary>
    /// The column of dates or numbers by which the latest rows are held out, or null. Rows with the same time stay on one side. With a
    /// <see cref="GroupColumn"/>, a group that has rows on both sides keeps only those of one.
    /// </summary>
    public string? TimeColumn { get; init; }

    /// <inheritdoc cref="Prediction.Target.WeightColumn"/>
    internal string? WeightColumn { get; init; }

    /// <inheritdoc cref="Prediction.Target.Metric"/>
    internal string? Metric { get; init; }

    /// <summary>The user's threshold, at which a <see cref="Metric"/> is measured; or null.</summary>
    internal float? Threshold { get; init; }

    /// <summary>False for an anomaly detector, which also keeps constant columns, and reads no dates or texts.</summary>
    internal bool HasTarget => Target != Table.NoTarget;

    /// <summary>Whether a detector may take its <see cref="Machine"/> and <see cref="Clock"/> from the group and time columns.</summary>
    internal bool LearnsContext { get; init; }

    /// <inheritdoc cref="Csv.TableReading.Machine"/>
    internal IReadOnlyList<string>? Machine { get; init; }

    /// <inheritdoc cref="Csv.TableReading.Clock"/>
    internal string? Clock { get; init; }

    /// <summary>Whether a detector gets the counters and windows of data rules 1 and 2, so that its checkpoints resume.</summary>
    internal bool HasEarlierRules { get; init; }

    /// <summary>The number of folds, or null. Without a <see cref="Fold"/>, all rows are then training rows.</summary>
    internal int? Folds { get; init; }

    /// <summary>The fold whose rows take the place of the test data, from 0; or null.</summary>
    internal int? Fold { get; init; }

    /// <summary>The table's last files, if they are the validation rows.</summary>
    internal Table? ValidationData { get; init; }

    /// <summary>Whether the test data includes all files of the table.</summary>
    internal bool TestsOnTrainingFiles { get; init; }

    /// <summary>What the user should know about the choice of files.</summary>
    internal IReadOnlyList<Notice> Notices { get; init; } = [];

    /// <summary>The forms in which the model takes numbers.</summary>
    internal NumberFeatures Numbers { get; init; }

    /// <summary>The columns that the model must not see.</summary>
    public IReadOnlyList<string> Ignore { get; init; } = [];

    /// <summary>The types of columns that are not to be inferred.</summary>
    public IReadOnlyDictionary<string, ColumnType> ColumnTypes { get; init; } = new Dictionary<string, ColumnType>();

    /// <summary>Of two classes, the positive one. Null chooses <c>1</c>, <c>true</c> or <c>yes</c>, or else the rarer label.</summary>
    public string? PositiveLabel { get; init; }

    /// <summary>
    /// The preprocessing of the model that training starts from, or null to fit a new one. Its columns, scales and ids are kept, and new
    /// categories, tokens and classes are appended.
    /// </summary>
    public TablePreprocessor? Initial { get; init; }

    /// <summary>The target of the model that training starts from, which need not be a table's; or null.</summary>
    internal Target? InitialTarget { get => field ?? Initial?.Target; init; }

    /// <summary>The one column that the initial model of a text classifier reads, or null.</summary>
    internal string? InitialText { get; init; }

    /// <summary>Whether to prepare the table exactly as the first release with tables did, so that its checkpoints resume.</summary>
    internal bool HasFirstRules { get; init; }

    /// <summary>
    /// The most rows whose units and targets may be gathered on every rank. Runs of rules 1 and 2, and programs that prepare a table
    /// themselves, have no limit, so that their checkpoints resume on the same split and scales.
    /// </summary>
    internal int MostSmallRows { get; init; } = int.MaxValue;

    /// <summary>Whether a regression's numbers and target are only standardized, so that a linear model is linear in them.</summary>
    internal bool IsLinear { get; init; }

    /// <summary>Whether the prepared table has only this rank's rows. Otherwise the <see cref="Group"/> only shares the work.</summary>
    internal bool DividesRows { get; init; }

    /// <summary>Selects the validation rows.</summary>
    public long Seed { get; init; }

    /// <summary>The processes that divide the rows for type inference, the split and statistics. Each can then read all rows.</summary>
    [EditorBrowsable(EditorBrowsableState.Never)]
    public ReadingGroup Group { get; init; } = ReadingGroup.Alone;

    /// <summary>Returns the task with a federation's inputs and target, of whose classes the table may lack some.</summary>
    /// <exception cref="InvalidDataException">A column is absent.</exception>
    internal TableTask WithColumns(Table table, IEnumerable<(string Name, ColumnType Type)> inputs, Target target)
    {
        var types = inputs.ToDictionary(column => table.GetColumn(column.Name), static column => column.Type);
        return WithSplitColumns(table) with
        {
            IsClassification = target.IsClassification,
            InitialTarget = HasTarget ? target : null,
            ColumnTypes = types,
            Ignore = [.. table.ColumnNames.Except([.. types.Keys, table.GetColumn(Target)])],
            MostSmallRows = SmallTableRows,
        };
    }

    internal bool IsContext(string column) => column == Clock || Machine?.Contains(column) == true;

    /// <summary>Checks the columns of the split, and returns the task with its group column among the ignored ones.</summary>
    /// <exception cref="InvalidDataException">A column is absent.</exception>
    /// <exception cref="ArgumentException">A column has two purposes.</exception>
    internal TableTask WithSplitColumns(Table table)
    {
        if (InitialTarget is not null && table.ColumnsIn(GroupColumn).Append(TimeColumn).OfType<string>()
            .FirstOrDefault(name => table.FindColumn(name) is null) is { } absent)
        {
            throw new InvalidDataException(
                $"{table.Name} lacks the column '{absent}', which is to choose the held-out rows (by default, as in the initial model's "
                + "run): add it, name another with --group-column or --time-column, or pass --test-data");
        }

        string[] names = [.. new[] { Target, TimeColumn }.OfType<string>().Select(table.GetColumn), .. table.GetColumns(GroupColumn)];
        if (names.CountBy(static name => name).FirstOrDefault(static name => name.Value > 1).Key is { } twice)
        {
            throw new ArgumentException($"'{twice}' can be only one of --target, --group-column and --time-column");
        }

        return GroupColumn is null ? this : this with { Ignore = [.. Ignore, .. table.ColumnsIn(GroupColumn)] };
    }
}
