using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Plan;

namespace Skein.Data.Preprocessing;

/// <summary>Says what to learn from a table, which is split and preprocessed as by <c>skein train</c>. Immutable.</summary>
/// <param name="Target">The column to predict. Letter case, spaces, hyphens and underscores need not match.</param>
public sealed record TableTask(string Target)
{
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

    /// <summary>Selects the validation rows.</summary>
    public long Seed { get; init; }

    /// <summary>The processes that divide the rows for type inference, the split and statistics. Each can then read all rows.</summary>
    internal ReadingGroup Group { get; init; } = ReadingGroup.Alone;

    /// <summary>The rules of the run that the program resumes; null for today's.</summary>
    internal DataRuleSet? Rules { get; init; }

    /// <summary>Returns a table as the <see cref="Rules"/> read it.</summary>
    internal Table ApplyRules(Table table) => ProgramRules.Read(table, Rules ?? DataRuleSet.Latest);

    internal TablePlan ToPlan()
    {
        var roles = new ColumnRoles(Target)
        {
            IsClassification = IsClassification,
            Group = GroupColumn,
            Time = TimeColumn,
            Ignored = Ignore,
            Types = ColumnTypes,
        };
        return new(roles)
        {
            Rules = Rules ?? DataRuleSet.Latest,
            ValidationSplit = ValidationSplit,
            Seed = Seed,
            PositiveLabel = PositiveLabel,
            Initial = Initial,
        };
    }
}
