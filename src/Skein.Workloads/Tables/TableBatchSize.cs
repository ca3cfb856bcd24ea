namespace Skein.Workloads.Tables;

/// <summary>
/// Grows the default network's batch with the table. Every step sends the whole gradient, so few large steps let more machines pay. The
/// batch never depends on the number of ranks, and so neither does the model.
/// </summary>
/// <remarks>
/// The batch size starts at 96, and is 384 from 30,000 training rows, 1,536 from 300,000 and 6,144 from a million. From 30,000 rows, the
/// MLP doubles it, up to 6,144, while an epoch keeps 48 steps, and raises the learning rate by the square root of that factor. Tables of
/// text alone or of episodes keep the smaller batch. On five tables that had no part in choosing this rule, the AUC or RMSE stayed within
/// 0.5% of that with a batch of 384.
/// The default batch grows with the table up to 6,144 rows, but not with the number of workers, so each of many workers gets few rows.
/// </remarks>
internal static class TableBatchSize
{
    private const int FewestRows = 30_000, FewestStepsPerEpoch = 48, LargestBatch = 6144;

    // Bounds a batch's activations, of which each embedded token has a vector.
    private const int MaxValuesInBatch = 1 << 21;

    /// <summary>Returns the defaults with a larger batch, and a learning rate that makes up for the fewer steps.</summary>
    public static Hyperparameters Scale(Hyperparameters usual, TablePreprocessor preprocessor, long rows)
    {
        int batch = Grow(usual.BatchSize, preprocessor, rows, MaxValuesInBatch / preprocessor.Width);
        double growth = (double)batch / usual.BatchSize;
        return usual with { BatchSize = batch, LearningRate = usual.LearningRate * Math.Sqrt(growth) };
    }

    /// <summary>Doubles a batch size while an epoch keeps enough steps, up to a model's own limit.</summary>
    public static int Grow(int batch, TablePreprocessor preprocessor, long rows, int max)
    {
        // Rare words need many updates, and the rows of one episode are far fewer observations than they seem.
        bool needsManySteps = TableModels.HasOnlyTokens(preprocessor) || TableModels.HasEpisodes(preprocessor);
        if (rows < FewestRows || needsManySteps) return batch;

        long limit = Math.Min(Math.Min(LargestBatch, max), rows / FewestStepsPerEpoch);
        while (2 * batch <= limit) batch *= 2;
        return batch;
    }
}
