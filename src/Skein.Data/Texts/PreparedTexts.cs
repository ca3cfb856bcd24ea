using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Plan;

namespace Skein.Data.Texts;

/// <summary>A text and what a model is to predict for it.</summary>
/// <param name="Text">The text; empty if the cell is.</param>
/// <param name="Target">The index of its class, or its number.</param>
internal readonly record struct LabeledText(string Text, double Target);

/// <summary>One text column of a table with its target, checked, split and held in memory. Immutable.</summary>
internal sealed class PreparedTexts
{
    private PreparedTexts(TextTable table)
    {
        Source = table;
        table.Read(rows => Rows.AddRange(rows));
        table.Release();
        ILookup<RowRole, LabeledText> byRole = Rows.ToLookup(static row => row.Role, static row => row.Text);
        Training = [.. byRole[RowRole.Training]];
        Validation = [.. byRole[RowRole.Validation]];
        Test = table.HasTest ? [.. byRole[RowRole.Test]] : null;
    }

    /// <summary>The classes with their shares, or the scale of the numbers, in the training split.</summary>
    public Target Target => Source.Target;

    /// <summary>The training split, in row order.</summary>
    public IReadOnlyList<LabeledText> Training { get; }

    /// <summary>The validation split.</summary>
    public IReadOnlyList<LabeledText> Validation { get; }

    /// <summary>The rows of the test data whose label occurs in training, or null.</summary>
    public IReadOnlyList<LabeledText>? Test { get; }

    internal TextTable Source { get; }

    /// <summary>The rows of all splits.</summary>
    internal List<TextRow> Rows { get; } = [];

    /// <summary>Prepares a job's texts in this process alone.</summary>
    internal static PreparedTexts Prepare(TablePlan plan, OpenedTables files) => new(TextTable.Prepare(plan, files, ReadingGroup.Alone));
}
