namespace Skein.Data.Prediction;

/// <summary>How much a table model relies on each of its columns, measured by shuffling that column among the rows.</summary>
/// <param name="Measure">
/// The meaning of an importance. With a target, it is the increase in <c>log_loss</c> for classes, or in <c>rmse</c>. Without one, it is
/// <c>prediction_change</c>: the mean absolute change of the predicted number, or the mean probability that moves to other classes.
/// </param>
/// <param name="Rows">The number of rows that were used: all, or a random sample.</param>
/// <param name="Columns">The model's input columns, most important first.</param>
public sealed record ImportanceReport(string Measure, int Rows, IReadOnlyList<ColumnImportance> Columns);

/// <summary>One column of an <see cref="ImportanceReport"/>.</summary>
/// <param name="Name">The column, as the training data spelled it.</param>
/// <param name="Importance">Zero if the model ignores the column, and negative if the model does better when it is shuffled.</param>
public sealed record ColumnImportance(string Name, double Importance);
