using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Anomalies;

/// <summary>
/// The one row with which a detector's explanation compares a row. To a detector, the independent columns of the
/// <see cref="ReferenceRows"/> would be an anomaly.
/// </summary>
internal static class OrdinaryRow
{
    /// <summary>Returns the row as the model's input columns.</summary>
    public static Column[] Create(TablePreprocessor preprocessor)
    {
        bool hasContext = preprocessor.Reading is { Machine: not null } or { Clock: not null };
        return [.. preprocessor.Columns.Select(CreateCell)];

        Column CreateCell(ColumnEncoder column) => column switch
        {
            CategoryEncoder { Values: [var commonest, ..] } => Column.FromTexts(column.Name, [commonest]),
            // The median of all rows may be strange for a machine or an hour. A detector takes a missing number to be as usual.
            NumberEncoder when hasContext => Column.FromNumbers(column.Name, [double.NaN]),
            _ => ReferenceRows.CreateNeutralCell(column),
        };
    }
}
