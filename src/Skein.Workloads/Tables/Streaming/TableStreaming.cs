using Skein.Workloads.Tables.Recovery;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>Decides where a table's encoded rows are kept: in memory, or in a cache on disk. No result depends on it. Immutable.</summary>
/// <remarks>
/// The free memory respects a cgroup's limit. If a worker's rows exceed the threshold, all splits are streamed. The order of the rows
/// depends only on the seed and the rows, not on the workers, the format or the files. Reading a table uses one core per process. Files
/// that arrive after the folder is listed are ignored, and a file that changes while it is read is an error. <c>skein predict</c>,
/// <c>skein evaluate</c> and <c>skein data</c> stream too, without writing encoded rows, except for forecasts, windows and recommendations.
/// <para>
/// Each worker reads only its own part of a table. If the table has up to 50,000 rows, all rows are then copied to every worker. A larger
/// table stays divided, as do large image sets and text corpora. With <c>--partition</c> or serverless functions, every worker needs all
/// rows.
/// </para>
/// </remarks>
internal sealed record TableStreaming
{
    /// <summary>
    /// The most bytes of encoded rows (4 per feature) that a process keeps in memory; a larger table is streamed. Default:
    /// <c>SKEIN_DATA_MEMORY</c>, or else a quarter of each local worker's share of the free memory, within any cgroup limit.
    /// </summary>
    public long? MemoryBytes { get; init; }

    /// <summary>The number of processes on this host that load the table, 1 or more. Default 1.</summary>
    public int LocalWorkers { get; init; } = 1;

    /// <summary>
    /// Returns a text that changes whenever the files (<see cref="DataVersion"/>) or the task do. With it, processes and later runs share
    /// the cached rows, and a change during reading is an error. Null keeps streamed rows private to this process.
    /// </summary>
    public Func<string>? Identify { get; init; }

    /// <summary>Whether to cache a table that fits into memory too, for other processes. Needs <see cref="Identify"/>.</summary>
    public bool IsShared { get; init; }

    /// <summary>The processes that prepare the table together: the <see cref="TableTask.Group"/>.</summary>
    public ReadingGroup Group { get; init; } = ReadingGroup.Alone;

    /// <summary>The cache; null for the user's.</summary>
    public DataCache? Cache { get; init; }

    /// <summary>Whether each rank may hold only its range of a large table.</summary>
    internal bool MayDivide { get; init; }

    /// <summary>Keeps the loaded rows for an elastic job's next generation; null for any other job.</summary>
    internal KeptRows? Kept { get; init; }

    /// <exception cref="ArgumentException"><c>SKEIN_DATA_MEMORY</c> is not a size.</exception>
    internal long Budget() => MemoryBytes ?? RowMemory.MeasureBudget(LocalWorkers);
}
