using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Collectives.Chaos;

namespace Skein.Hosting.Observability;

/// <summary>The events of a run besides its steps: who came and went, what went wrong on purpose, and what was saved.</summary>
internal static class RunTimeline
{
    private static readonly JsonSerializerOptions Names = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };

    /// <summary>Since when which ranks have trained together.</summary>
    public static IReadOnlyList<Generation> Generations(string directory) => Lines<Generation>(Path.Combine(directory, "membership.jsonl"));

    /// <summary>The faults that were asked for, as they happened.</summary>
    public static IReadOnlyList<Fault> Faults(string directory) => Lines<Fault>(Path.Combine(directory, FaultPlan.LogName));

    /// <summary>The checkpoints in the run's folder.</summary>
    public static IReadOnlyList<SavedStep> Checkpoints(string directory)
    {
        string folder = Path.Combine(directory, "checkpoints");
        if (!Directory.Exists(folder)) return [];
        var saved = new List<SavedStep>();
        foreach (DirectoryInfo checkpoint in new DirectoryInfo(folder).EnumerateDirectories("step-*"))
        {
            if (!long.TryParse(checkpoint.Name.AsSpan("step-".Length), out long step)) continue;
            FileInfo[] files = checkpoint.GetFiles();
            saved.Add(new SavedStep(
                step, checkpoint.LastWriteTimeUtc, files.Sum(static file => file.Length),
                Array.Exists(files, static file => file.Name == "index.json")));
        }

        return [.. saved.OrderBy(static checkpoint => checkpoint.Step)];
    }

    private static List<T> Lines<T>(string path)
    {
        var lines = new List<T>();
        if (!File.Exists(path)) return lines;
        using var file = new StreamReader(new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete));
        while (file.ReadLine() is { } line)
        {
            try
            {
                if (JsonSerializer.Deserialize<T>(line, Names) is { } read) lines.Add(read);
            }
            catch (JsonException)
            {
                // Half a line, or somebody else's.
            }
        }

        return lines;
    }

    /// <summary>A stretch of a training with the same ranks, as <c>membership.jsonl</c> has it.</summary>
    internal sealed record Generation(
        [property: JsonPropertyName("generation")] long Number, long Step, int WorldSize, int Lost, int Joined, long StepsLost,
        string? Reason, DateTime Time, int[]? Members);

    /// <summary>A fault, as <c>faults.jsonl</c> has it.</summary>
    internal sealed record Fault(
        DateTime Time, [property: JsonPropertyName("fault")] string? Kind, int Rank, long? Step, double? ForSeconds, double? Factor,
        string? What);

    /// <summary>A checkpoint.</summary>
    /// <param name="Step">After how many steps.</param>
    /// <param name="Time">When it was written.</param>
    /// <param name="Bytes">Its size.</param>
    /// <param name="IsComplete">Whether a training can go on from it.</param>
    internal sealed record SavedStep(long Step, DateTime Time, long Bytes, bool IsComplete);
}
