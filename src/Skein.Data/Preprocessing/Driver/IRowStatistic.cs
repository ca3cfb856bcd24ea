namespace Skein.Data.Preprocessing.Driver;

/// <summary>A summary of rows in bounded memory, which the driver merges over all ranks.</summary>
internal interface IRowStatistic : IRowCollector, IMergeable;

/// <summary>
/// Takes this rank's rows during a pass, and never reads a file or calls another rank. Unless it is an <see cref="IRowStatistic"/>, its
/// content stays on this rank.
/// </summary>
internal interface IRowCollector
{
    /// <summary>The columns that it needs, besides the target.</summary>
    IReadOnlyList<ColumnSpec> Columns { get; }

    /// <summary>Whether it needs no more rows. A pass ends early once all of its collectors are complete.</summary>
    bool IsComplete => false;

    /// <summary>Adds the next rows.</summary>
    /// <exception cref="InvalidDataException">A row is bad. The driver reports that on every rank.</exception>
    void Add(RowBatch rows);
}
