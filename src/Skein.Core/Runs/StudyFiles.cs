using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Migrations;

namespace Skein.Core.Runs;

/// <summary>The first line of a study's journal, and the latest line of each trial by number.</summary>
internal sealed record StoredStudy(JsonElement Header, SortedDictionary<int, JsonElement> Trials)
{
    /// <summary>Whether <see cref="MixedLossStudy"/> has replaced its values.</summary>
    public bool IsRescored => Header.Text(MixedLossStudy.Key) is not null;
}

/// <summary>Locates the trials of a hyperparameter study, and reads its journal for programs other than the tuner.</summary>
internal static class StudyFiles
{
    /// <summary>Optional keys of the journal's first line.</summary>
    public const string IdKey = "id", TrialDirectoryKey = "trial_dir";

    /// <summary>The file that records the run with the default options, in the form of a trial.</summary>
    public const string Defaults = "study-defaults.json";

    /// <summary>The number of that run, which is none of the study's trials.</summary>
    public const int DefaultsNumber = -1;

    public static bool IsStudy(string directory) => File.Exists(Path.Combine(directory, RunFiles.Study));

    /// <summary>Reads the journal. A torn last line is skipped.</summary>
    /// <exception cref="InvalidDataException">The journal is unreadable or has a newer format.</exception>
    public static StoredStudy Read(string directory)
    {
        string path = Path.Combine(directory, RunFiles.Study);
        JsonElement[] lines =
        [
            .. RunReader.ReadLog(directory, RunFiles.Study, static line => JsonElement.Parse(line))
                .Where(static line => line.ValueKind == JsonValueKind.Object),
        ];
        if (lines is not [var header, ..] || header.Number("number") is not null)
        {
            throw new InvalidDataException($"{path}, line 1 is damaged: restore the file");
        }

        StoredFormat.Study.Check(path, int.CreateSaturating(header.Number("version") ?? 1));
        var trials = new SortedDictionary<int, JsonElement>();
        foreach (JsonElement line in lines)
        {
            if (line.Number("number") is { } number) trials[int.CreateSaturating(number)] = line;
        }

        var study = new StoredStudy(header, trials);
        return MixedLossStudy.Rescore(directory, study) ?? study;
    }

    /// <summary>Reads the journal; null if there is none or it is damaged, which the tuner reports when it opens it.</summary>
    public static StoredStudy? Find(string directory)
    {
        try
        {
            return IsStudy(directory) ? Read(directory) : null;
        }
        catch (InvalidDataException)
        {
            return null;
        }
    }

    /// <summary>Returns a trial's folder below a path or URL.</summary>
    /// <param name="root">The study's own folder, or one that other studies may use too.</param>
    /// <param name="id">The study's identity, which keeps its trials apart from others; null for the study's own folder.</param>
    /// <param name="number">The trial's number.</param>
    public static string TrialFolder(string root, string? id, int number)
    {
        string name = number == DefaultsNumber ? "defaults" : RunFiles.Trial(number);
        if (id is not null) name = $"study-{id}/{name}";
        return LocalPath.SchemeOf(root) is null ? Path.GetFullPath(Path.Combine(root, name)) : $"{root.TrimEnd('/')}/{name}";
    }

    /// <summary>Returns the run directory of a trial of the study in <paramref name="directory"/>; it may be a URL.</summary>
    public static string TrialFolder(string directory, JsonElement header, int number) => header.Text(TrialDirectoryKey) is { } root
        ? TrialFolder(LocalPath.SchemeOf(root) is null ? Path.Combine(directory, root) : root, header.Text(IdKey), number)
        : TrialFolder(directory, id: null, number);

    /// <summary>Returns the path or URL of a study's best completed trial. Any other path is returned unchanged.</summary>
    /// <remarks>The run with the default options counts as a trial, and wins a tie.</remarks>
    /// <exception cref="FileNotFoundException">No trial has completed, or its folder is not on this machine.</exception>
    /// <exception cref="InvalidDataException">The journal is unreadable or has a newer format.</exception>
    public static string ResolveBestTrial(string path)
    {
        if (!IsStudy(path)) return path;
        (JsonElement header, SortedDictionary<int, JsonElement> trials) = Read(path);
        int sign = header.Text("direction") == "maximize" ? -1 : 1;
        int best = trials.Where(static trial => trial.Value.Text("state") == "completed" && trial.Value.Number("value") is not null)
            .OrderBy(trial => sign * trial.Value.Number("value"))
            .Select(static trial => (int?)trial.Key).FirstOrDefault()
            ?? throw new FileNotFoundException($"the study {path} has no completed trial: continue it with skein tune --resume");
        JsonElement defaults = RunReader.ReadObject(path, Defaults);
        bool prefersDefaults = defaults.Text("state") == "completed"
            && sign * defaults.Number("value") <= sign * trials[best].Number("value");
        if (prefersDefaults) best = DefaultsNumber;

        string folder = TrialFolder(path, header, best);
        string name = prefersDefaults ? "the one with the default options" : $"trial {best}";
        return LocalPath.SchemeOf(folder) is not null || Directory.Exists(folder) ? folder : throw new FileNotFoundException(
            $"the best trial of the study {path} is {name}, but {folder} is not on this machine: pass that trial's run directory");
    }
}
