using Skein.Data.Preprocessing;

namespace Skein.Data.Prediction.Explaining;

/// <summary>
/// Permutation importance (Breiman 2001, "Random forests"). The rows are in random order, so rotating a column shuffles it. Unlike
/// independent shuffles, rotations never pair two rows twice, and all of them together give the exact mean over all pairs.
/// </summary>
internal static class PermutationImportance
{
    public const string LogLoss = "log_loss", Rmse = "rmse", PredictionChange = "prediction_change";

    private const double MinProbability = 1e-15;

    /// <summary>Returns the predictions for consecutive rows, after one column has taken its cells from the rows in the list.</summary>
    public delegate float[] Shuffled(int start, int column, int[] donors);

    /// <summary>Ranks the columns. The result does not depend on the number of threads.</summary>
    /// <param name="preprocessor">Names the columns and the target.</param>
    /// <param name="rows">The number of rows, at least 2.</param>
    /// <param name="truth">Each row's known class or its number; null without a target.</param>
    /// <param name="predictionsPerColumn">The budget, which allows further rotations of few rows.</param>
    /// <param name="predict">Runs the model.</param>
    /// <param name="options">The threads, and the cancellation token.</param>
    /// <param name="peers">The processes that divide the columns; null for this one alone.</param>
    /// <param name="weights">The rows' weights, not all 0; null if they are equal.</param>
    public static ImportanceReport Of(
        TablePreprocessor preprocessor, int rows, double[]? truth, int predictionsPerColumn, Shuffled predict, PredictionOptions options,
        ReadingGroup? peers = null, double[]? weights = null)
    {
        Target target = preprocessor.Target;
        int rotations = Math.Clamp(predictionsPerColumn / rows, 1, rows - 1), chunkRows = LabeledRows.ChunkRows(preprocessor.Width);
        float[] original = Rotate(0, 0);
        double originalError = Error(original);
        int[] own = (peers ??= ReadingGroup.Alone).ShareOf([.. Enumerable.Range(0, preprocessor.Columns.Count)]);
        var gains = new double[own.Length];
        var threads = new ParallelOptions { MaxDegreeOfParallelism = options.Workers, CancellationToken = options.CancellationToken };
        Parallel.For(0, own.Length, threads, at =>
            gains[at] = Enumerable.Range(1, rotations).Average(by => Error(Rotate(own[at], by)) - originalError));
        var columns = preprocessor.Columns.Zip(peers.Concat(gains), static (column, gain) => new ColumnImportance(column.Name, gain));
        return new(
            truth is null ? PredictionChange : target.IsClassification ? LogLoss : Rmse, rows,
            [.. columns.OrderByDescending(static column => column.Importance)]);

        // The batches are the same for every rotation, so rounding cannot give an ignored column any importance.
        float[] Rotate(int column, int by)
        {
            var predictions = new float[rows * target.Width];
            for (int start = 0; start < rows; start += chunkRows)
            {
                options.CancellationToken.ThrowIfCancellationRequested();
                int[] donors = [.. Enumerable.Range(start + by, Math.Min(chunkRows, rows - start)).Select(row => row % rows)];
                predict(start, column, donors).CopyTo(predictions, start * target.Width);
            }

            return predictions;
        }

        double Error(float[] predictions)
        {
            if (truth is null)
            {
                // Probability that leaves one class arrives at another, and must count once.
                double change = predictions.Zip(original, static (one, other) => Math.Abs((double)one - other)).Sum() / rows;
                return target.IsClassification ? change / 2 : change;
            }

            return target.IsClassification
                ? Mean(row => -Math.Log(Math.Max(predictions[(row * target.Width) + (int)truth[row]], MinProbability)))
                : Math.Sqrt(Mean(row => Math.Pow(predictions[row] - truth[row], 2)));
        }

        double Mean(Func<int, double> of) => Enumerable.Range(0, rows).Sum(at => of(at) * (weights?[at] ?? 1)) / (weights?.Sum() ?? rows);
    }
}
