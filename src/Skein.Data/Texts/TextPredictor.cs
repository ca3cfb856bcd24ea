using Skein.Data.Csv;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;

namespace Skein.Data.Texts;

/// <summary>Applies a model to one text column of a table. Other columns are ignored, and an empty cell is an empty text.</summary>
/// <param name="column">The text column.</param>
/// <param name="target">What the model predicts.</param>
/// <param name="predict">Maps texts to probabilities or numbers. It is called from several threads at once.</param>
/// <param name="model">Disposed with this predictor, or null.</param>
public sealed class TextPredictor(string column, Target target, Func<IReadOnlyList<string>, float[]> predict, IDisposable? model = null)
    : Predictor(model)
{
    // Chunks of 16 rows: the texts of a chunk are padded to the longest.
    private const int RowWidth = 4096;

    /// <inheritdoc/>
    public override Target Target => target;

    /// <summary>How the training data was read; null if that is unknown.</summary>
    internal TableReading? Reading { get; init; }

    /// <summary>Predicts one text.</summary>
    public RowPrediction Predict(string text) => RowPrediction.Of(target, predict([text]));

    /// <inheritdoc/>
    protected override PredictionInput Open(string data, PredictionOptions options, bool withTarget)
    {
        ArgumentNullException.ThrowIfNull(options);
        Table table = Table.Open(data, options.Table with { Trained = Reading, KeepsEmptyRows = !withTarget });
        ColumnSpec[] copied = TablePredictor.CheckColumns(table, [column], withTarget ? target : null, options);
        return new(table.Files, copied, Chunks(table, copied, withTarget ? new(target) : null, options.Notify));
    }

    private IEnumerable<Func<PredictedRows>> Chunks(Table table, ColumnSpec[] copied, TargetReader? targets, Action<Notice>? notice)
    {
        long skipped = 0;
        ColumnSpec[] truth = targets is null ? [] : [targets.Spec];
        foreach (TableBatch batch in table.Read([new(column, ColumnKind.Text), .. copied, .. truth]))
        {
            LabeledRows all =
                targets is null ? new(batch.Columns, new double[batch.RowCount]) : LabeledRows.Of(batch, targets, table.Options);
            skipped += batch.SkippedRows + batch.RowCount - all.Targets.Length;
            foreach (LabeledRows rows in all.Chunks(RowWidth))
            {
                yield return () => new PredictedRows(
                    predict(Array.ConvertAll(rows.Columns[0].Texts.ToArray(), static text => text ?? "")),
                    targets is null ? [] : rows.Targets, [.. rows.Columns.Skip(1).Take(copied.Length)]);
            }
        }

        if (skipped > 0) notice?.Invoke(NoticeCode.BadRows, $"skipped {skipped} bad row(s) of {table.Name}");
    }
}
