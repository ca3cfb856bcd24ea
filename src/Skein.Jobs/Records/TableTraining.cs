using System.Data;
using System.Data.Common;
using System.Globalization;
using System.Runtime.CompilerServices;
using Skein.Collectives.Rendezvous;
using Skein.Data.Tables.Writing;
using Skein.Jobs.Records;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Records;

namespace Skein.Jobs;

/// <summary>Trains a <see cref="TableModel"/> on a program's records, on a database query or on a file.</summary>
/// <example>
/// <code>
/// using TableModel model = await new JobRunner().TrainAsync(claims, new() { Target = "Fraud", Model = "trees", Workers = 2 }, token);
/// bool isFraud = model.Predict&lt;bool&gt;(claim);
/// </code>
/// </example>
/// <remarks>
/// The current culture has no effect on how rows are read. Equal values, such as <c>7.5m</c> and <c>7.50m</c>, are one category. A
/// dictionary declares no types, so its strings can be numbers. A string such as <c>NA</c> or <c>null</c> is text in training. In
/// predictions it is missing, unless the model knows it as a category. In predictions, an enum also matches a column that held its
/// integers, but a model that was trained on names refuses integers. A federated simulation reports left-out columns in its <c>Notices</c>.
/// <para>
/// Under a launcher, the ranks compare hashes of their rows, and then each prepares its share. With <c>LocalData</c>, a rank passes its own
/// rows or its host's.
/// </para>
/// <para>
/// Exceptions and notices name properties, as in <c>set SkipBadRows</c>. The run's files and the workers' console output name flags.
/// </para>
/// </remarks>
public static class TableTraining
{
    private static readonly string[] FileOptions =
        ["--workload", "--separator", "--decimal", "--header", "--encoding", "--sheet", "--quote", "--escape"];

    /// <summary>Trains on records, as on the same rows in a CSV file, except that a string is never a number.</summary>
    /// <typeparam name="TRow">
    /// A record, class, struct or anonymous type whose public properties and fields are the columns, or a dictionary. A column is a number,
    /// string, bool, enum, <see cref="Guid"/>, date, time or list of numbers, and null is missing. <c>[Column]</c> renames a member, and
    /// <c>[NotMapped]</c> hides one.
    /// </typeparam>
    /// <param name="runner">Receives the progress and the messages.</param>
    /// <param name="rows">
    /// Enumerated once, into a file in the user's cache that only the user can read; disposing the model deletes it. A job that was
    /// stopped resumes if it gets the same rows in the same order, and otherwise starts again. If a launcher has started this program,
    /// every rank must pass them all, or with <see cref="JobSpec.LocalData"/> only its own.
    /// </param>
    /// <param name="spec">The job, without a <see cref="JobSpec.Workload"/>. Several workers are processes of this program.</param>
    /// <param name="cancellationToken">Stops the reading or the training. A job that has begun to train first saves a checkpoint.</param>
    /// <returns>The model, which is also saved in the run directory. The caller disposes it.</returns>
    /// <exception cref="UsageException">The job or its data is invalid. The run directory has not changed.</exception>
    /// <exception cref="JobFailedException">The training has failed, on any number of workers.</exception>
    /// <exception cref="OperationCanceledException">The job was cancelled.</exception>
    /// <remarks>An exception of the data's source, such as a database error, is passed on unchanged.</remarks>
    // Entity Framework's DbSet is both kinds of sequence.
    [OverloadResolutionPriority(1)]
    public static Task<TableModel> TrainAsync<TRow>(
        this JobRunner runner, IAsyncEnumerable<TRow> rows, JobSpec spec, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(runner);
        ArgumentNullException.ThrowIfNull(rows);
        ArgumentNullException.ThrowIfNull(spec);
        return Task.Run(() => CopyAndTrainAsync(runner, rows, spec, cancellationToken), cancellationToken);
    }

    /// <inheritdoc cref="TrainAsync{TRow}(JobRunner, IAsyncEnumerable{TRow}, JobSpec, CancellationToken)"/>
    public static Task<TableModel> TrainAsync<TRow>(
        this JobRunner runner, IEnumerable<TRow> rows, JobSpec spec, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(rows);
        return runner.TrainAsync(rows.ToAsyncEnumerable(), spec, cancellationToken);
    }

    /// <summary>Trains on the remaining rows of a query's current result. The caller disposes the reader.</summary>
    /// <inheritdoc cref="TrainAsync{TRow}(JobRunner, IAsyncEnumerable{TRow}, JobSpec, CancellationToken)"
    ///     path="/*[not(self::summary or self::typeparam)]"/>
    public static Task<TableModel> TrainAsync(
        this JobRunner runner, DbDataReader rows, JobSpec spec, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(rows);
        return runner.TrainAsync(ReadAsync(rows, cancellationToken), spec, cancellationToken);
    }

    /// <summary>Trains on a table in a file, a folder, a pattern or a bucket's URL.</summary>
    /// <inheritdoc cref="TrainAsync{TRow}(JobRunner, IAsyncEnumerable{TRow}, JobSpec, CancellationToken)"
    ///     path="/*[self::returns or self::exception]"/>
    public static Task<TableModel> TrainAsync(
        this JobRunner runner, string path, JobSpec spec, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(runner);
        ArgumentNullException.ThrowIfNull(path);
        ArgumentNullException.ThrowIfNull(spec);
        return spec.Workload is null
            ? RunAsync(runner with { Ranks = new() }, spec with { Workload = path }, null, cancellationToken)
            : Task.FromException<TableModel>(new UsageException($"the data is {path}, but Workload is {spec.Workload}: remove Workload"));
    }

    private static async IAsyncEnumerable<IDataRecord> ReadAsync(
        DbDataReader reader, [EnumeratorCancellation] CancellationToken cancellationToken)
    {
        while (await reader.ReadAsync(cancellationToken)) yield return reader;
    }

    private static async Task<TableModel> CopyAndTrainAsync<TRow>(
        JobRunner runner, IAsyncEnumerable<TRow> rows, JobSpec spec, CancellationToken cancellationToken)
    {
        if (FileOptions.FirstOrDefault(spec.Has) is { } option)
        {
            throw new UsageException($"{JobOption.Get(option).Property.Name} describes a file, but this job has rows: remove the option");
        }

        RowsFile? file = null;
        bool isWriting = true;
        try
        {
            file = new RowsFile();
            CsvRecordWriter<TRow> writer;
            using (FileStream stream = file.Create())
            {
                writer = new(stream, (spec.Ignore ?? []).SelectMany(static names => names.Split(',').Append(names)).Distinct());
                isWriting = false;
                await foreach (TRow row in rows.WithCancellation(cancellationToken))
                {
                    cancellationToken.ThrowIfCancellationRequested();
                    isWriting = true;
                    writer.Add(row);
                    isWriting = false;
                }

                isWriting = true;
                writer.Flush();
            }

            if (writer.Count == 0) throw new UsageException("there are no rows to train on");
            // These options already say what their column holds.
            var typed = new NameLookup([spec.TimeColumn ?? "", (spec.Task is null or "classification" ? null : spec.Target) ?? ""]);
            await File.WriteAllLinesAsync(
                RecordsFile.StringsPath(file.FullPath), writer.Strings.Where(name => typed.IndexOf(name) < 0), cancellationToken);
            await File.WriteAllLinesAsync(RecordsFile.TimesPath(file.FullPath), writer.Times, cancellationToken);
            if (LauncherEnvironment.HasRank())
            {
                runner = runner with { Ranks = new(), Rows = $"{writer.Count} rows with the hash {file.Hash()}" };
            }

            isWriting = false;
            spec = spec with { Workload = file.FullPath, Header = "true", DecimalMark = "." };
            runner = runner with { Explain = message => writer.Explain(message, file.FullPath) };
            return await RunAsync(runner, spec, file, cancellationToken);
        }
        catch (Exception error)
        {
            file?.Dispose();
            if (isWriting && error is InvalidDataException) throw new UsageException(error.Message);
            if (!isWriting || error is not (IOException or UnauthorizedAccessException)) throw;
            throw new JobFailedException($"cannot copy the rows: {error.Message}; XDG_CACHE_HOME selects another folder", error);
        }
    }

    // JobRunner.RunAsync throws the failures of this process, but returns those of workers and a cancellation.
    private static async Task<TableModel> RunAsync(JobRunner runner, JobSpec spec, RowsFile? rows, CancellationToken cancellationToken)
    {
        // The job's messages are then those of its workers. The caller's culture returns when this method does.
        CultureInfo.CurrentCulture = CultureInfo.InvariantCulture;
        JobResult result;
        try
        {
            result = await ProgramWorker.Apply(runner).RunAsync(spec, cancellationToken);
            if (result.ExitCode == ExitCodes.Done)
            {
                TrainSummary? summary = result.Summary ?? runner.Ranks?.Summary?.Reword(JobBoundary.OfSpec.Reword);
                string? run = summary?.RunDirectory ?? (result.Federated is null ? null : result.RunDirectory);
                return TableModel.OfRun(run, summary?.Reword(runner.Explain), spec.S3Endpoint, rows);
            }
        }
        catch (Exception error) when (error is not OperationCanceledException)
        {
            string message = JobBoundary.OfSpec.Reword(runner.Explain(Messages.Describe(error)));
            throw error is UsageException ? new UsageException(message) : new JobFailedException(message, error);
        }

        throw result switch
        {
            { Failure: null, ExitCode: ExitCodes.Saved } =>
                new OperationCanceledException("the job has stopped with a checkpoint: the same call continues it", cancellationToken),
            { Failure: null } => new OperationCanceledException("the job was stopped", cancellationToken),
            { ExitCode: ExitCodes.BadUsage } => new UsageException(runner.Explain(result.Failure)),
            _ => new JobFailedException(runner.Explain(result.Failure)),
        };
    }
}
