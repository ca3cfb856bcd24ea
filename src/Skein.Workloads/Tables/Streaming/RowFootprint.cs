using Skein.Data.Preprocessing.Encoders;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>Estimates the memory in which a worker prepares and holds its rows of a table.</summary>
/// <param name="source">The rows.</param>
/// <param name="isStreamed">Whether they stay on disk.</param>
internal sealed class RowFootprint(RowSource source, bool isStreamed)
{
    // A row's class, role and unit, which stay for the fit.
    private const double KeyBytes = 12;

    // Its hash, and the tables in which the split counts the hashes and finds the duplicates.
    private const double SplittingBytes = 48;

    // A column's hash tables of distinct values and of quantiles, with the smaller ones that they have outgrown.
    private const double SketchBytesPerValue = 40, VectorSketchBytesPerValue = 90, MaxSketchedValues = 2048;

    // Its buffers and its tables of a fixed size.
    private const double ColumnBytes = 40 << 10;

    // Its encoder and quantiles, as objects and as the JSON of the model's description. A job on cached rows has them too.
    private const double DescriptionBytes = 20 << 10;

    // An entry of the tables that count words, n-grams and categories. They keep up to twice their capacity, in two passes.
    private const double CountBytes = 100, MaxCounted = 4 << 16;

    // About half of a text's n-grams are new to the table. Those that it has dropped stay in the old generation of the heap.
    private const double NewNgramShare = 0.5, NgramTurnover = 4;

    // Ranks hold their own statistics beside the merged ones.
    private const int MergedCopies = 2;

    // A round of encoded rows is in growing lists, in arrays, in the exchange's two buffers, and at its receiver.
    private const int ExchangedCopies = 6;

    // A window's rows are sorted by series and time. A column is joined, copied and sorted, and a statistic is computed and unsorted.
    private const double SortedRowBytes = 160, WindowedCellBytes = 4 * sizeof(double), StatisticBytes = 2 * sizeof(double);

    // Returning less to the system is not worth a full collection.
    private const double WorthReturning = 64 << 20;

    private double Rows => source.Splits.Sum(static split => (double)split.Count);

    private double WindowBytes => source.Preprocessor.Reading?.Window is { } window
        ? SortedRowBytes + (window.Columns.Count * (WindowedCellBytes + (window.Statistics.Count * StatisticBytes)))
        : 0;

    /// <summary>Returns whether the preparation leaves so much garbage that it is to be collected before the fit.</summary>
    public bool LeavesMuchGarbage(int rowShares) => EstimatePreparation(rowShares) > WorthReturning;

    /// <summary>Returns the need of a whole job, given that of its fit.</summary>
    public MemoryNeed Estimate(MemoryUse use, MemoryNeed fit)
    {
        double heldRows = Rows / (source.IsLarge ? use.RowShares : 1);
        var rows = new MemoryNeed(isStreamed ? 0 : heldRows * source.Format.Bytes, heldRows * KeyBytes);
        var preparation = MemoryNeed.Perhaps(EstimatePreparation(use.RowShares));
        fit += MemoryNeed.Perhaps(DescriptionBytes * source.Preprocessor.Columns.Count);
        return rows + (LeavesMuchGarbage(use.RowShares) ? MemoryNeed.Largest(preparation, fit) : preparation + fit);
    }

    private double EstimatePreparation(int rowShares)
    {
        if (source.ParsedBytes is not { } parsed) return 0;
        double ownRows = Rows / rowShares;
        double statistics = source.Preprocessor.Columns.Sum(column => ColumnBytes + EstimateStatistics(column, ownRows));
        double rows = ((double)parsed / rowShares) + (ownRows * (SplittingBytes + WindowBytes));
        if (rowShares == 1) return rows + statistics;
        double round = Math.Min(ownRows * source.Format.Bytes, sizeof(float) * RowEncoding.RoundValues);
        return rows + (MergedCopies * statistics) + (ExchangedCopies * round);
    }

    private double EstimateStatistics(ColumnEncoder column, double ownRows)
    {
        double distinct = Math.Min(ownRows, source.DistinctValues.GetValueOrDefault(column.Name));
        return column switch
        {
            NgramEncoder text => CountBytes * Math.Min(NewNgramShare * ownRows * text.Width, NgramTurnover * MaxCounted),
            TextEncoder text => CountBytes * Math.Min(ownRows * text.Width, MaxCounted),
            CategoryEncoder => CountBytes * Math.Min(distinct, MaxCounted),
            VectorEncoder => VectorSketchBytesPerValue * column.Width * Math.Min(ownRows, MaxSketchedValues),
            _ => SketchBytesPerValue * Math.Min(distinct, MaxSketchedValues),
        };
    }
}
