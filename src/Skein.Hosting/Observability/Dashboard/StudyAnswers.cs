using System.Text.Json;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>Reads the journal of a hyperparameter study for the dashboard, which lists it among the runs.</summary>
internal static class StudyAnswers
{
    /// <summary>Returns the study's entry in the list of runs, with the details by which that list ranks its trials.</summary>
    public static object Describe(RunFolder study, RunLibrary library)
    {
        RunState state = RunState.Read(study.Directory);
        // A running study sorts above its trials.
        DateTimeOffset changed = state.Phase == RunPhase.Running ? TimeProvider.System.GetUtcNow() : state.Changed;
        object? details = null;
        try
        {
            details = Details(study, library);
        }
        catch (InvalidDataException)
        {
            // The study stays in the list, so that opening it shows the error.
        }

        return new
        {
            study.Name,
            state.Phase,
            state.Message,
            state.Strategy,
            IsStudy = true,
            Study = details,
            Changed = changed.ToUnixTimeMilliseconds(),
        };
    }

    /// <summary>Returns the study's settings, and the latest record of each trial with the name of its run.</summary>
    /// <exception cref="KeyNotFoundException">The folder is not a study.</exception>
    /// <exception cref="InvalidDataException">The journal is unreadable or has a newer format.</exception>
    public static object Details(RunFolder study, RunLibrary library)
    {
        if (!StudyFiles.IsStudy(study.Directory)) throw new KeyNotFoundException($"'{study.Name}' has no {RunFiles.Study}");
        (JsonElement header, SortedDictionary<int, JsonElement> trials) = StudyFiles.Read(study.Directory);
        ILookup<string, string> names = library.Runs.ToLookup(static run => run.Directory, static run => run.Name);
        return new
        {
            Settings = header,
            IsRunning = RunDirectoryLock.IsHeld(study.Directory),
            Trials = trials.Values,
            Defaults = RunReader.ReadObject(study.Directory, StudyFiles.Defaults),
            Runs = trials.Keys.ToDictionary(
                static number => number, number => names[StudyFiles.TrialFolder(study.Directory, header, number)].FirstOrDefault()),
        };
    }
}
