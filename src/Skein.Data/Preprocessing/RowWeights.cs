using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>Reads the weight column of a table, for training and for scoring.</summary>
/// <remarks>
/// <para>Weights apply to the loss, early stopping, blending and the threshold. They also apply to metrics, baselines, confidence
/// intervals, curves, calibration and column importance, in <c>skein evaluate</c> and <c>skein export</c> too. They do not apply to the
/// split, the inputs' scales and vocabularies, the trees' bins, row counts or the confusion matrix. Residual charts and <c>--interval</c>
/// count every row with a weight above 0 equally.</para>
/// <para>Training divides the weights by the mean positive weight, so a user must do the same to reproduce trees in LightGBM.
/// <c>--init-from</c> keeps the weight column and the metric, and <c>--ignore</c> of the column drops the weights.</para>
/// </remarks>
internal static class RowWeights
{
    /// <summary>Returns the request for a weight column, which goes just before the target's; none if the table lacks it.</summary>
    public static ColumnSpec[] SpecIn(Table table, string? column) =>
        column is null || table.FindColumn(column) is null ? [] : [new(column, ColumnKind.Number) { IsWeight = true }];

    /// <summary>Returns a note if a table lacks the weights of a model.</summary>
    public static Notice[] NoteAbsent(Table table, Target? target) => target?.WeightColumn is { } name && table.FindColumn(name) is null
        ? [new(NoticeCode.MissingValues, $"{table.Name} lacks the weight column '{name}', so all of its rows count equally")]
        : [];

    public static InvalidDataException AllZero(Target target, string rows) =>
        new($"the weight '{target.WeightColumn}' is 0 in all {rows}: give some of them a weight above 0");
}
