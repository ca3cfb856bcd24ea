using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Core.Runs;

namespace Skein.Hosting.Observability;

/// <summary>Reads the journal of a hyperparameter study for the dashboard, which lists it among the runs.</summary>
internal static class StudyAnswers
{
    public static bool IsStudy(string directory) => File.Exists(Path.Combine(directory, RunFiles.Study));

    /// <summary>Returns the study's entry in the list of runs.</summary>
    public static object Describe(RunFolder study)
    {
        bool isRunning = RunDirectoryLock.IsHeld(study.Directory);
        // A running study sorts above its trials.
        DateTimeOffset changed = isRunning ? TimeProvider.System.GetUtcNow() : File.GetLastWriteTimeUtc(PathOf(study));
        return new
        {
            study.Name,
            Phase = isRunning ? RunPhase.Running : RunPhase.Finished,
            Strategy = "study",
            IsStudy = true,
            Changed = changed.ToUnixTimeMilliseconds(),
        };
    }

    /// <summary>Returns the study's settings, and the latest record of each trial with the name of its run.</summary>
    /// <exception cref="KeyNotFoundException">The folder is not a study.</exception>
    /// <exception cref="InvalidDataException">The journal has a newer format.</exception>
    public static object Details(RunFolder study, RunLibrary library)
    {
        // A torn last line is skipped.
        JsonElement[] lines =
        [
            .. RunReader.ReadLog<JsonElement>(study.Directory, RunFiles.Study)
                .Where(static line => line.ValueKind == JsonValueKind.Object),
        ];
        if (lines is not [var header, ..]) throw new KeyNotFoundException($"'{study.Name}' has no readable {RunFiles.Study}");
        StoredFormat.Study.Check(PathOf(study), Whole(header, "version") ?? 1);
        var trials = new SortedDictionary<int, JsonElement>();
        foreach (JsonElement line in lines)
        {
            if (Whole(line, "number") is { } number) trials[number] = line;
        }

        ILookup<string, string> names = library.Runs.ToLookup(static run => run.Directory, static run => run.Name);
        return new
        {
            Settings = header,
            IsRunning = RunDirectoryLock.IsHeld(study.Directory),
            Trials = trials.Values,
            Runs = trials.Keys.ToDictionary(
                static number => number, number => names[Path.Combine(study.Directory, RunFiles.Trial(number))].FirstOrDefault()),
        };
    }

    private static string PathOf(RunFolder study) => Path.Combine(study.Directory, RunFiles.Study);

    private static int? Whole(JsonElement line, string name) =>
        line.TryGetProperty(name, out JsonElement value) && value.ValueKind == JsonValueKind.Number && value.TryGetInt32(out int number)
            ? number
            : null;
}
