namespace Skein.Data.Preprocessing.Driver;

/// <summary>Consecutive rows of a pass, as one <see cref="IRowCollector"/> sees them.</summary>
/// <param name="cells">The columns of all collectors.</param>
/// <param name="places">The indices of this collector's columns among those.</param>
/// <param name="split">Null in a pass before the split.</param>
internal readonly struct RowBatch(TableBatch cells, int[] places, BatchSplit? split)
{
    public int Count => cells.RowCount;

    /// <summary>The batch as it was read, which knows the file and the line of each row.</summary>
    public TableBatch Source => cells;

    /// <summary>The target's cells. A preview has none.</summary>
    public Column Target => cells.Columns[^1];

    public BatchSplit Split => split ?? throw new InvalidOperationException("the rows have no roles yet: use TablePass.Training");

    /// <summary>One of the collector's <see cref="IRowCollector.Columns"/>.</summary>
    public Column this[int column] => cells[places[column]];
}

/// <summary>The targets and roles of a batch's rows.</summary>
/// <param name="Targets">Each row's class index or number.</param>
/// <param name="Roles">Each row's role.</param>
/// <param name="TrainingRows">The indices of the training rows. Only these may shape the model.</param>
internal sealed record BatchSplit(double[] Targets, RowRole[] Roles, int[] TrainingRows);
