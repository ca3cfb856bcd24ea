using System.Text.Json.Serialization;

namespace Skein.Hosting.Observability;

/// <summary>The events of a run besides its steps: who came and went, what went wrong on purpose, and what was saved.</summary>
internal static class RunTimeline
{
    /// <summary>Since when which ranks have trained together.</summary>
    public static IReadOnlyList<Generation> Generations(string directory) => RunReader.ReadLog<Generation>(directory, RunFiles.Membership);

    /// <summary>The faults that were asked for, as they happened.</summary>
    public static IReadOnlyList<Fault> Faults(string directory) => RunReader.ReadLog<Fault>(directory, RunFiles.Faults);

    /// <summary>The checkpoints that the run has noted, and those in its folder, which a program of one's own does not note.</summary>
    public static IReadOnlyList<SavedStep> Checkpoints(string directory)
    {
        var saved = new SortedDictionary<long, SavedStep>();
        foreach (SavedStep noted in RunReader.ReadLog<SavedStep>(directory, RunFiles.CheckpointLog))
        {
            saved[noted.Step] = noted with { State = noted.Place is null ? SavedState.Deleted : SavedState.Elsewhere };
        }

        var folder = new DirectoryInfo(Path.Combine(directory, RunFiles.CheckpointFolder));
        foreach (DirectoryInfo checkpoint in folder.Exists ? folder.GetDirectories("step-*") : [])
        {
            if (!long.TryParse(checkpoint.Name.AsSpan("step-".Length), out long step)) continue;
            try
            {
                FileInfo[] files = checkpoint.GetFiles();
                bool isComplete = Array.Exists(files, static file => file.Name == "index.json");
                SavedStep known = saved.GetValueOrDefault(step)
                    ?? new SavedStep(step, checkpoint.LastWriteTimeUtc, files.Sum(static file => file.Length), null);
                saved[step] = known with { State = isComplete ? SavedState.Kept : SavedState.Incomplete };
            }
            catch (Exception error) when (error is DirectoryNotFoundException or FileNotFoundException)
            {
                // The run has deleted it meanwhile.
            }
        }

        return [.. saved.Values];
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
    /// <param name="Place">Where it was written; null for the run's folder.</param>
    internal sealed record SavedStep(long Step, DateTime Time, long Bytes, string? Place)
    {
        /// <summary>The state that it is in now.</summary>
        public SavedState State { get; init; }
    }

    /// <summary>The state of a checkpoint, as the run's folder shows it.</summary>
    internal enum SavedState
    {
        Kept,
        Incomplete,
        Deleted,
        Elsewhere,
    }
}
