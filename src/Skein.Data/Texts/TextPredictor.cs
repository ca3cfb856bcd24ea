using Skein.Data.Prediction;

namespace Skein.Data.Texts;

/// <summary>Applies a model to one text column of a table. Other columns are ignored, and an empty cell is an empty text.</summary>
/// <param name="column">The text column.</param>
/// <param name="target">What the model predicts.</param>
/// <param name="predict">Maps texts to probabilities or numbers. It is called from several threads at once.</param>
/// <param name="model">Disposed with this predictor, or null.</param>
internal sealed class TextPredictor(string column, Target target, Func<IReadOnlyList<string>, float[]> predict, IDisposable? model = null)
    : Predictor(model)
{
    // Chunks of 16 rows: the texts of a chunk are padded to the longest.
    private const int RowWidth = 4096;

    /// <inheritdoc/>
    public override Target Target => target;

    internal override bool DividesRows => true;

    /// <summary>How the training data was read; null if that is unknown.</summary>
    internal TableReading? Reading { get; init; }

    /// <inheritdoc/>
    private protected override PredictionInput Open(string data, PredictionOptions options, bool withTarget)
    {
        TableReading? trained = Reading?.Knowing(target.Name, target.Labels);
        Table table = options.OpenShare(data, options.Table with { Trained = trained, KeepsEmptyRows = !withTarget });
        return new TableInput(table, [new(column, ColumnKind.Text)], [], options).Open(
            withTarget ? target : null, RowWidth,
            columns => predict(Array.ConvertAll(columns[0].Texts.ToArray(), static text => text ?? "")));
    }
}
