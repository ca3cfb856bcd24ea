using System.Text;
using Skein.Core.Files;

namespace Skein.Core;

/// <summary>The facts on which the process that started a worker acts.</summary>
internal enum WorkerEventKind
{
    /// <summary>The worker has printed an error. The last one is the cause of a failure.</summary>
    Error,

    /// <summary>The worker is saving a job that ends, which may take longer than its launcher would otherwise wait.</summary>
    Saving,

    /// <summary>The worker has printed which step of a failed job is saved, or how many steps are lost.</summary>
    LastSave,

    /// <summary>The job has failed. The text is the name of a <see cref="FailureCause"/>.</summary>
    Failed,

    /// <summary>The process does not have the job's workload.</summary>
    UnknownWorkload,

    /// <summary>The ranks that the worker has given up as frozen, separated by spaces. They may never end by themselves.</summary>
    DroppedRanks,

    /// <summary>The worker has printed how many steps a cancelled job loses.</summary>
    Cancelled,

    /// <summary>The program has a training loop, which has read the launcher's <c>--precision</c>.</summary>
    PrecisionRead,
}

/// <summary>
/// The events that one process has reported to the process that started it, so that no decision depends on the wording of its output. They
/// pass through a temporary file, with one line for each: the kind, a space, and any text.
/// </summary>
internal sealed class WorkerEvents
{
    /// <summary>The variable that a launcher sets for a rank without which its job of fixed size continues.</summary>
    public const string DispensableVariable = "SKEIN_DISPENSABLE";

    /// <summary>The variable in which the starting process names the file.</summary>
    public const string Variable = "SKEIN_EVENTS_FILE";

    private static readonly Lock Gate = new();

    private readonly Dictionary<WorkerEventKind, string> latest = [];

    /// <summary>No events.</summary>
    public static WorkerEvents None { get; } = new();

    /// <summary>The cause of the process's failure; null if it has reported none.</summary>
    public FailureCause? Cause => Enum.TryParse(FindText(WorkerEventKind.Failed), out FailureCause cause) ? cause : null;

    /// <summary>Returns the path for a new process. The file is created with its first event, so most processes have none.</summary>
    public static string CreatePath() => Path.Combine(Path.GetTempPath(), $"skein-events-{Guid.NewGuid():N}.txt");

    /// <summary>Reports an event of this process, if the process that started it listens. Thread-safe.</summary>
    public static void Report(WorkerEventKind kind, string text = "")
    {
        if (Environment.GetEnvironmentVariable(Variable) is not { Length: > 0 } path) return;
        try
        {
            lock (Gate)
            {
                if (!File.Exists(path)) DurableFile.Write(path, static _ => { }, ownerOnly: true);
                using var file = new FileStream(path, FileMode.Append, FileAccess.Write, FileShare.ReadWrite | FileShare.Delete);
                file.Write(Encoding.UTF8.GetBytes($"{kind} {text.ReplaceLineEndings(" ")}\n"));
            }
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The exit code and the log still tell how the process ended.
        }
    }

    /// <summary>Reports why this process fails.</summary>
    public static void Report(FailureCause cause) => Report(WorkerEventKind.Failed, cause.ToString());

    /// <summary>Reads the events so far.</summary>
    public static WorkerEvents Read(string path)
    {
        if (!File.Exists(path)) return None;
        using var reader = new StreamReader(File.Open(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete));
        var events = new WorkerEvents();
        // The last line is empty, or still being written.
        foreach (string line in reader.ReadToEnd().Split('\n')[..^1])
        {
            if (line.Split(' ', 2) is [var name, var text] && Enum.TryParse(name, out WorkerEventKind kind)) events.latest[kind] = text;
        }

        return events;
    }

    /// <summary>Deletes the file of a process that has ended.</summary>
    public static void Delete(string path)
    {
        if (File.Exists(path)) File.Delete(path);
    }

    public bool Has(WorkerEventKind kind) => latest.ContainsKey(kind);

    /// <summary>Returns the text of the last event of a kind; null if there is none.</summary>
    public string? FindText(WorkerEventKind kind) => latest.GetValueOrDefault(kind);
}
