namespace Skein.Jobs;

/// <summary>Decides whether a job's workers divide large data.</summary>
/// <remarks>
/// Under <c>ddp</c>, <c>sharded</c> and synchronous parameter servers, each worker trains on and scores an equal range of every split.
/// Under local SGD, synchronous gossip and compression, the rows are mixed once among the workers in the cache's folder, so the table may
/// be sorted. Pipelines, tensor parallelism, backup workers and asynchronous workers fetch each batch's rows from their owners. With
/// <c>--partition</c> or functions, every worker needs all rows.
/// </remarks>
internal static class DataDivision
{
    /// <summary>Returns the reason why each of a job's workers needs all samples, with the remedy; null if it needs its share.</summary>
    public static string? FindObstacle(ValidatedJob job) => job.Strategy.WhyUndivided;
}
