using System.Runtime.CompilerServices;
using Skein.Collectives.Rendezvous;
using Skein.Data;
using Skein.Data.Storage.Lake;
using Skein.Hosting.Launching;
using Skein.Jobs.Records.Mapping;

namespace Skein.Jobs;

/// <summary>Applies a program's function to every row of a table, and writes a Parquet folder to train on.</summary>
/// <example>
/// <code>
/// await new JobRunner().MapAsync&lt;Order, Features&gt;("orders.csv", "features", order => [new(order.Price * order.Quantity)]);
/// </code>
/// </example>
public static class TableMapping
{
    /// <summary>
    /// Maps a table in parts, with bounded memory. The records have the order of their rows on any number of workers. If a launcher has
    /// started this program, every rank must make the same call, and maps its share. A later call resumes an unfinished map with the
    /// missing parts, and computes a finished one again unless it is <see cref="MapOptions.Incremental"/>.
    /// </summary>
    /// <remarks>With <see cref="JobRunner.HandleSignals"/>, SIGTERM ends a rank's process with <see cref="ExitCodes.Saved"/>.</remarks>
    /// <typeparam name="TRow">A type whose constructor parameters and settable members name the columns to read.</typeparam>
    /// <typeparam name="TResult">A record, class, struct or anonymous type whose public properties and fields are written.</typeparam>
    /// <param name="runner">Receives the messages, and the number of finished parts as progress.</param>
    /// <param name="input">A table's file, folder, pattern or URL.</param>
    /// <param name="output">A folder that all hosts share, or a bucket's URL. Readers refuse it until it is finished.</param>
    /// <param name="function">
    /// Returns any number of records for a row. It must be thread-safe for several <see cref="MapOptions.Workers"/>, and gets the rows of
    /// an interrupted part again.
    /// </param>
    /// <param name="options">Null for the defaults.</param>
    /// <param name="cancellationToken">Stops all ranks. The finished parts are kept.</param>
    /// <returns>The totals of the whole output, on every rank.</returns>
    /// <exception cref="UsageException">
    /// A type, option or row is invalid; or the output is in use, or holds anything but parts of the same table, type and program.
    /// </exception>
    /// <exception cref="JobFailedException">
    /// The function has thrown, and the message names the file and the row; or the storage or a rank has failed.
    /// </exception>
    /// <exception cref="OperationCanceledException">The map was cancelled on some rank.</exception>
    public static Task<MapResult> MapAsync<TRow, TResult>(
        this JobRunner runner, string input, string output, Func<TRow, IEnumerable<TResult>> function, MapOptions? options = null,
        CancellationToken cancellationToken = default) =>
        StartAsync<TRow, TResult>(runner, input, output, function, callAsync: null, options, cancellationToken);

    /// <summary>
    /// Maps a table with an asynchronous function, of which each worker has up to <see cref="MapOptions.ConcurrentCalls"/> unfinished
    /// calls. The records keep the order of their rows. The function's token is cancelled when the map fails or is cancelled.
    /// </summary>
    /// <inheritdoc
    ///     cref="MapAsync{TRow, TResult}(JobRunner, string, string, Func{TRow, IEnumerable{TResult}}, MapOptions, CancellationToken)"/>
    [OverloadResolutionPriority(-1)]
    public static Task<MapResult> MapAsync<TRow, TResult>(
        this JobRunner runner, string input, string output, Func<TRow, CancellationToken, Task<IEnumerable<TResult>>> function,
        MapOptions? options = null, CancellationToken cancellationToken = default) =>
        StartAsync(runner, input, output, function, function, options, cancellationToken);

    /// <summary>Maps a table with an asynchronous function that takes no cancellation token.</summary>
    /// <inheritdoc
    ///     cref="MapAsync{TRow, TResult}(JobRunner, string, string, Func{TRow, IEnumerable{TResult}}, MapOptions, CancellationToken)"/>
    [OverloadResolutionPriority(-1)]
    public static Task<MapResult> MapAsync<TRow, TResult>(
        this JobRunner runner, string input, string output, Func<TRow, Task<IEnumerable<TResult>>> function, MapOptions? options = null,
        CancellationToken cancellationToken = default) =>
        StartAsync<TRow, TResult>(runner, input, output, function, (row, _) => function(row), options, cancellationToken);

    private static Task<MapResult> StartAsync<TRow, TResult>(
        JobRunner runner, string input, string output, Delegate function,
        Func<TRow, CancellationToken, Task<IEnumerable<TResult>>>? callAsync, MapOptions? options, CancellationToken cancellationToken)
    {
        ArgumentNullException.ThrowIfNull(runner);
        ArgumentException.ThrowIfNullOrEmpty(input);
        ArgumentException.ThrowIfNullOrEmpty(output);
        ArgumentNullException.ThrowIfNull(function);
        return Task.Run(RunAsync, CancellationToken.None);

        async Task<MapResult> RunAsync()
        {
            options ??= new();
            NoticeLog.Begin();
            LakeTables.BeginJob();
            try
            {
                if (options.ConcurrentCalls is { } calls)
                {
                    if (callAsync is null) throw new UsageException("ConcurrentCalls needs an asynchronous function: set Workers instead");
                    Usage.AtLeast(nameof(options.ConcurrentCalls), calls, 1);
                }

                ProcessGroupOptions? place = options.Place ?? (LauncherEnvironment.HasRank() ? LauncherEnvironment.Read() : null);
                // A launcher would take a rank's unhandled cancellation for a crash, so a rank exits instead.
                JobHost.Enter(runner.Host with { HandleSignals = runner.HandleSignals && place is null });
                using var interruption = new Interruption(cancellationToken: cancellationToken);
                using var termination = new MapTermination(runner.HandleSignals && place is not null, interruption.Token);
                var records = new RecordFunction<TRow, TResult>(function, callAsync, options);
                var job = new MapJob(input, output, records, options, termination.Token) { JobId = place?.JobId };
                return place is null ? (await job.RunAsync(group: null))! : await RunAsRankAsync(job, place, termination);
            }
            catch (Exception error) when (error is not (OperationCanceledException or UsageException or JobFailedException))
            {
                string message = MapOptions.Explain(Messages.Describe(error));
                bool isRefusal = Usage.IsBadData(error) || error is ArgumentException or FormatException;
                throw isRefusal ? new UsageException(message) : new JobFailedException(message, error);
            }
        }
    }

    private static async Task<MapResult> RunAsRankAsync(MapJob job, ProcessGroupOptions place, MapTermination termination)
    {
        try
        {
            MapResult result = await RunGenerationsAsync(job, place, termination);
            termination.ExitIfTerminated();
            return result;
        }
        catch (Exception error) when (error is OperationCanceledException or SkeinException)
        {
            termination.ExitIfTerminated();
            throw;
        }
    }

    // All state is in the output, so each generation of an elastic job resumes like a new launch.
    private static async Task<MapResult> RunGenerationsAsync(MapJob job, ProcessGroupOptions place, MapTermination termination)
    {
        for (bool rejoins = place.Restarts > 0; ; rejoins = true)
        {
            // The other ranks may be at a later call of the program.
            if (rejoins && job.TryPass() is { } finished) return finished;
            await using ProcessGroup group = await ProcessGroup.InitializeAsync(place, termination.Token);
            try
            {
                if (await job.RunAsync(group) is { } result) return result;
            }
            catch (PeerLostException loss) when (place.Elastic is not null)
            {
                Messages.Warn(NoticeCode.WorkerLost, $"{loss.Message.TrimEnd('.')}; the unfinished parts are mapped again");
            }
            catch (Exception error)
            {
                if (error is OperationCanceledException) termination.Share(group);
                group.ExplainLeaving(error);
                throw;
            }
        }
    }
}

/// <summary>The totals of a finished map, including the parts that earlier calls wrote.</summary>
/// <param name="Rows">The number of rows that the function has mapped.</param>
/// <param name="Records">The number of records in the output.</param>
/// <param name="SkippedRows">The number of rows that <see cref="TableOptions.SkipBadRows"/> has left out.</param>
public sealed record MapResult(long Rows, long Records, long SkippedRows)
{
    /// <summary>The number of <see cref="Rows"/> whose records were kept from an earlier run, without calling the function.</summary>
    public long ReusedRows { get; init; }

    /// <summary>Compares the totals without <see cref="ReusedRows"/>, so a resumed map equals an uninterrupted one.</summary>
    public bool Equals(MapResult? other) =>
        other is not null && Rows == other.Rows && Records == other.Records && SkippedRows == other.SkippedRows;

    /// <inheritdoc/>
    public override int GetHashCode() => HashCode.Combine(Rows, Records, SkippedRows);
}
