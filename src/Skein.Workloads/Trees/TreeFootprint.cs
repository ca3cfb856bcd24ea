using Skein.Data.Preprocessing.Encoders;
using Skein.Training;

namespace Skein.Workloads.Trees;

/// <summary>Estimates the memory of a worker's <see cref="Booster"/>s and of their trees, without the encoded rows.</summary>
/// <param name="preprocessor">Encoded the rows.</param>
/// <param name="distinctValues">The number of different values in each column for which it is known.</param>
/// <param name="rows">The number of training rows on all ranks.</param>
/// <param name="settings">The options.</param>
internal sealed class TreeFootprint(
    TablePreprocessor preprocessor, IReadOnlyDictionary<string, long> distinctValues, double rows, TreeSettings settings)
{
    // The label here and in LightGBM; the row's index in its leaf and in two buffers; the reordered gradient and hessian.
    private const double RowBytes = (2 * sizeof(float)) + (3 * sizeof(int)) + (2 * sizeof(float));

    // The row's role and position, which select the rows that stop the training.
    private const double SelectionBytes = 16;

    // The rows that stop the training have no gradients.
    private const double FittedShare = 0.9;

    // The distinct values are those of the held-out rows too.
    private const double TrainingShare = 0.8;

    // The sums of the gradients and of the hessians.
    private const double BinBytes = 2 * sizeof(double);

    // Beside one histogram for each leaf: LightGBM's two buffers for the exchange, the messages, and the bins' bounds in each dataset.
    private const double ExchangedHistograms = 6;

    // LightGBM's objects for each feature and leaf.
    private const double HistogramHeaderBytes = 120;

    // A tree's text and arrays, and their copies while the model is saved.
    private const double LeafBytes = 500;

    // Initial trees are held in UTF-16 and saved in UTF-8. They are also parsed into arrays, and loaded again to be scored.
    private const double HeldTextCopies = 3, FurtherTextCopies = 6;

    // LightGBM stores only the other values of a feature if at least this share of the rows have the same one.
    private const double SparseShare = 0.7;

    private const int MaxBinsInHalfByte = 16, RoundsBeforeStopping = 100;

    private readonly int features = new TreeFeatures(preprocessor).Count;

    /// <summary>Whether LightGBM's serial learner grows the trees, as for a blend's folds.</summary>
    public bool IsSerial { get; init; }

    /// <summary>The size of the <c>trees.txt</c> that training starts from.</summary>
    public long InitialBytes { get; init; }

    private int Scores => TreeModel.CountScores(preprocessor.Target);

    public MemoryNeed Estimate(MemoryUse use)
    {
        int workers = IsSerial ? 1 : use.Mesh[MeshShape.Data];
        int boosters = workers == 1 && !IsSerial && settings.IsInvariant ? 2 : 1;
        int rounds = Math.Min(settings.MaxRounds(stopsEarly: true), settings.Patience > 0 ? RoundsBeforeStopping : int.MaxValue);
        double model = LeafBytes * rounds * Scores * Math.Min(settings.Leaves, rows);
        double sample = TreeBins.EstimateSampleBytes(features, rows, settings);
        var initial = new MemoryNeed(HeldTextCopies * InitialBytes, FurtherTextCopies * InitialBytes);
        MemoryNeed boosting = EstimateRows(rows / workers) + EstimateHistograms(boosters) + MemoryNeed.Perhaps(model) + initial;
        return LocalBoosters.ReturnsSample(features, rows, settings)
            ? MemoryNeed.Largest(MemoryNeed.Perhaps(sample), boosting)
            : boosting + MemoryNeed.Perhaps(sample);
    }

    private MemoryNeed EstimateRows(double ownRows)
    {
        // A score is kept here and by LightGBM, which also copies the first ones unless it has chosen them itself.
        int scoreCopies = settings.UsesOwnObjective ? 2 : 3;
        double perScore = (scoreCopies * sizeof(double)) + (FittedShare * 2 * sizeof(float));
        double bins = preprocessor.Columns.Where(static column => column is not VectorEncoder).Sum(CountDenseBytes);
        // Nothing tells whether a vector is sparse.
        double vectorBins = preprocessor.Columns.OfType<VectorEncoder>().Sum(CountDenseBytes);
        double rowWiseBins = features <= Booster.MaxRowWiseFeatures ? features : 0;
        double words = preprocessor.Columns.OfType<TextEncoder>().Sum(static text => text.Length * sizeof(int));
        double certain = (FittedShare * RowBytes) + (Scores * perScore) + bins;
        return new(ownRows * certain, ownRows * (SelectionBytes + rowWiseBins + vectorBins + words));
    }

    private MemoryNeed EstimateHistograms(int boosters)
    {
        double fewestBins = preprocessor.Columns.Sum(column => CountFeatures(column) * CountBins(column).Fewest);
        double likelyBins = preprocessor.Columns.Sum(column => CountFeatures(column) * CountBins(column).Likely);
        double certain = BinBytes * settings.Leaves * fewestBins;
        double headers = HistogramHeaderBytes * settings.Leaves * features;
        double likely = (BinBytes * (settings.Leaves + ExchangedHistograms) * likelyBins) + headers;
        return new(boosters * certain, boosters * (likely - certain));
    }

    private int CountFeatures(ColumnEncoder column) => column switch
    {
        TextEncoder text => Math.Min(text.Vocabulary.Count, TreeFeatures.MaxWords),
        TokenEncoder sequence => sequence.Length,
        CategoryEncoder or BooleanEncoder => 1,
        _ => preprocessor.RawFeaturesOf(column).Count(),
    };

    // LightGBM merges rare values, and keeps more categories than max_bin only if they are needed to cover nearly all rows.
    private (double Fewest, double Likely) CountBins(ColumnEncoder column)
    {
        double sampled = TreeBins.CountSampledRows(features, rows, settings);
        double max = Math.Min(settings.MaxBins, sampled / settings.FewestRowsInBin);
        if (column is TextEncoder or BooleanEncoder) return (1, 2);
        if (column is TokenEncoder sequence) return (1, sequence.Vocabulary.Count);
        if (column is CategoryEncoder category) return (Math.Min(category.Values.Count, max) / 2, category.Values.Count);
        if (column is not NumberEncoder || !distinctValues.TryGetValue(column.Name, out long distinct)) return (1, max);

        // Only the sampled values get bins, and a value that does not repeat is seldom sampled. Those of a sparse column rarely do.
        double fewest = Math.Min(TrainingShare * distinct * sampled / rows / settings.FewestRowsInBin, max);
        bool hasRareValues = distinct > max && IsSparse(column);
        return (fewest, hasRareValues ? fewest : Math.Min(distinct, max));
    }

    private double CountDenseBytes(ColumnEncoder column)
    {
        if (column is TextEncoder || IsSparse(column)) return 0;
        return CountFeatures(column) * (CountBins(column).Likely <= MaxBinsInHalfByte ? 0.5 : 1);
    }

    private bool IsSparse(ColumnEncoder column) => preprocessor.Quantiles?.GetValueOrDefault(column.Name) is [_, ..] quantiles
        && quantiles.CountBy(static value => value ?? double.NaN).Max(static value => value.Value) >= SparseShare * quantiles.Length;
}
