using System.ComponentModel;
using System.Globalization;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Collectives.Files;
using Skein.Hosting;
using Skein.Training.Checkpointing;
using Skein.Training.Elastic;

namespace Skein.Jobs;

/// <summary>Writes the files of a run. Only rank 0 has one; not thread-safe.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed class RunDirectory : IDisposable
{
    private const string Checkpoints = "checkpoints.jsonl";

    // What an earlier run has left would be taken for this one's: its weights under another configuration.
    private static readonly string[] Results = ["summary.json", LanguageUsage.ModelFile, "ledger.jsonl", "outside-guarantee.jsonl"];

    /// <summary>The file that tells who has taken part, line by line.</summary>
    public const string Membership = "membership.jsonl";

    /// <summary>The format of its lines.</summary>
    public static readonly JsonSerializerOptions MembershipJson =
        new(TrainSummary.Json) { DefaultIgnoreCondition = JsonIgnoreCondition.WhenWritingNull };

    private readonly RunDirectoryLock? held;

    private RunDirectory(string path, bool goesOn, IEnumerable<int> ranks, RunDirectoryLock? held)
    {
        FullPath = path;
        this.held = held;
        foreach (string name in goesOn ? Results : [.. Results, Membership, Checkpoints]) File.Delete(Path.Combine(path, name));
        if (!goesOn)
        {
            RunDirectoryLock.ForgetOthers(path, ranks);
            foreach (string events in Directory.GetFiles(path, "events.out.tfevents.*")) File.Delete(events);
        }

        Metrics = OpenMetrics(path, "metrics.jsonl", goesOn);
    }

    /// <summary>The file <c>metrics.jsonl</c>, for whole lines.</summary>
    public Stream Metrics { get; }

    /// <summary>The folder's absolute path.</summary>
    public string FullPath { get; }

    /// <summary>
    /// Creates the folder that was asked for, that the launching process chose, or a new one under <c>runs</c>, without what a run
    /// before has left there. It is this job's alone until its end.
    /// </summary>
    /// <param name="requested">The folder, or null.</param>
    /// <param name="workload">Names a new one.</param>
    /// <param name="goesOn">True when the run before goes on: its metrics stay.</param>
    /// <param name="ranks">The processes that write files of their own there.</param>
    /// <exception cref="LaunchException">Another job is using it.</exception>
    public static RunDirectory Create(string? requested, string workload, bool goesOn, params IEnumerable<int> ranks)
    {
        string? chosen = requested ?? Environment.GetEnvironmentVariable("SKEIN_RUN_DIR");
        string path = Path.GetFullPath(string.IsNullOrEmpty(chosen) ? NewPath(workload) : chosen);
        return new RunDirectory(path, goesOn, ranks, RunDirectoryLock.IsKeptByLauncher(path) ? null : RunDirectoryLock.Take(path));
    }

    /// <summary>Tells whether workers have begun to train in the folder that was asked for, or that the launcher chose.</summary>
    public static bool HasTrained(string? requested) =>
        (requested ?? Environment.GetEnvironmentVariable("SKEIN_RUN_DIR")) is { } path && File.Exists(Path.Combine(path, Membership));

    /// <summary>Makes the folder of a run for which nobody chose one: no other job's, even one that starts at the same moment.</summary>
    public static string NewPath(string workload)
    {
        string time = TimeProvider.System.GetLocalNow().ToString("yyyyMMdd-HHmmss", CultureInfo.InvariantCulture);
        for (int again = 1; ; again++)
        {
            string path = Path.Combine("runs", again == 1 ? $"{workload}-{time}" : $"{workload}-{time}-{again}");
            if (!Directory.Exists(path) && RunDirectoryLock.TryMake(path)) return path;
        }
    }

    /// <summary>Opens a file of metrics, which has each line as soon as it is written.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="name">The file's name there.</param>
    /// <param name="goesOn">Whether the lines that are there stay.</param>
    public static Stream OpenMetrics(string directory, string name, bool goesOn)
    {
        Directory.CreateDirectory(directory);
        return new FileStream(
            Path.Combine(directory, name), goesOn ? FileMode.Append : FileMode.Create, FileAccess.Write,
            FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
    }

    /// <summary>Adds a line to <c>checkpoints.jsonl</c>, which still tells of those that are deleted or elsewhere. Thread-safe.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="index">Of a checkpoint that is complete.</param>
    /// <param name="place">Where it is; null for the run's folder.</param>
    public static void AddCheckpoint(string directory, CheckpointIndex index, string? place)
    {
        var line = new { index.Step, Time = TimeProvider.System.GetUtcNow().UtcDateTime, Bytes = index.Files.Values.Sum(), Place = place };
        try
        {
            DurableFile.AppendLine(Path.Combine(directory, Checkpoints), JsonSerializer.Serialize(line, MembershipJson));
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Messages.Report(
                $"the checkpoint for step {index.Step} was saved, but could not be recorded in the run directory: {error.Message}");
        }
    }

    /// <summary>Adds a line to <c>metrics.jsonl</c>.</summary>
    public void AddMetrics<T>(T line) => Metrics.Write([.. JsonSerializer.SerializeToUtf8Bytes(line, TrainSummary.Json), (byte)'\n']);

    /// <summary>Adds a line to <c>membership.jsonl</c>, which tells who has taken part from which step on.</summary>
    internal void Add(TrainingGeneration generation) =>
        DurableFile.AppendLine(Path.Combine(FullPath, Membership), JsonSerializer.Serialize(generation, MembershipJson));

    /// <summary>Writes a file of one JSON object; after a crash it is whole or absent.</summary>
    public void Write<T>(string name, T content)
    {
        DurableFile.Write(Path.Combine(FullPath, name), file =>
        {
            JsonSerializer.Serialize(file, content, TrainSummary.Json);
            file.WriteByte((byte)'\n');
        });
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        Metrics.Dispose();
        held?.Dispose();
    }
}
