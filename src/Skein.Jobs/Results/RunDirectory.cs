using System.Text.Json;
using Skein.Jobs.Status;

namespace Skein.Jobs.Results;

/// <summary>The directory of a run without a trainer, such as a federated one, with its open metrics file. Not thread-safe.</summary>
internal sealed class RunDirectory : IDisposable
{
    private readonly RecordStream metrics;
    private readonly StatusFile status;
    private StatusHeartbeat? heartbeat;
    private volatile int round;

    private RunDirectory(string path, bool resumes)
    {
        Writer = new RunWriter(path);
        Writer.Begin(resumes);
        metrics = Writer.RecordMetrics(RunFiles.Metrics, resumes);
        status = new(StatusPlace.OfProcess(Writer.FullPath));
    }

    /// <summary>The absolute path.</summary>
    public string FullPath => Writer.FullPath;

    internal RunWriter Writer { get; }

    /// <summary>The last completed round, for the status.</summary>
    internal int Round { get => round; set => round = value; }

    /// <summary>Locks the requested directory, the launcher's, or a new one under <c>runs</c>, and removes the previous results.</summary>
    /// <param name="requested">The directory, or null.</param>
    /// <param name="workload">The name for a new directory.</param>
    /// <param name="goesOn">Whether the run resumes, so that its metrics are kept.</param>
    public static RunDirectory Create(string? requested, string workload, bool goesOn) =>
        new(requested ?? RunFiles.LauncherDirectory ?? RunWriter.CreateDefaultDirectory(workload), goesOn);

    /// <summary>Adds a line to <c>metrics.jsonl</c>.</summary>
    public void AddMetrics<T>(T line) => metrics.Write([.. JsonSerializer.SerializeToUtf8Bytes(line, TrainSummary.Json), (byte)'\n']);

    /// <inheritdoc/>
    public void Dispose()
    {
        heartbeat?.Dispose();
        metrics.Dispose();
        Writer.Dispose();
    }

    /// <summary>Keeps <c>status.json</c> at <c>running</c> until <see cref="Finish"/> or <see cref="Fail"/>.</summary>
    internal void StartStatus() => heartbeat = new(status, () => Round);

    /// <summary>Records that the model and the summary are written.</summary>
    internal void Finish() => status.Finish(Round);

    /// <summary>Records that the summary of a run that only scores is written.</summary>
    internal void FinishScore() => status.Finish(Round, "the score is stored");

    internal void Fail(string message) => status.Fail(Round, message, replacesPreviousRun: true);
}
