using Skein.Data;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Results;

/// <summary>Ends a summary with the model's location, and a command that uses the model when pasted.</summary>
internal static class NextSteps
{
    // Without them, skein predict may fail to read the training data.
    private static readonly string[] ReadingOptions = ["--s3-endpoint", .. TableOptions.Flags];

    /// <param name="run">A finished run.</param>
    /// <param name="job">The job as the user wrote it; null if this process has none of its data.</param>
    public static string[] Describe(TrainSummary run, JobSpec? job)
    {
        string directory = NameDirectory(run.RunDirectory, job);
        string model = IsLocal(directory) ? Path.Combine(directory, ModelFolder.Name) : run.ModelDirectory!;
        string location = run.ModelDirectory is null ? $"The results are in {directory}" : $"The model is in {model}";
        return [location, .. TerminalText.WrapCommand("Next: ", ThisCommand.Suggest(SuggestArguments(run, job, directory)))];
    }

    /// <summary>Returns the run directory as the user typed it, or a default one relative to the working directory.</summary>
    private static string NameDirectory(string directory, JobSpec? job)
    {
        if (job?.RunDirectory is { } typed) return IsSame(typed, directory) ? typed : directory;
        string inside = Environment.CurrentDirectory + Path.DirectorySeparatorChar;
        return directory.StartsWith(inside, StringComparison.Ordinal) ? directory[inside.Length..] : directory;
    }

    private static string[] SuggestArguments(TrainSummary run, JobSpec? job, string directory)
    {
        if (run.ModelDirectory is null) return ["report", directory];
        if (run.Perplexity is not null) return ["generate", directory, "--prompt", "Hello"];
        // skein predict cannot skip rows, so it may refuse such data.
        if (job is null || job.SkipBadRows || !DataChoice.NamesData(job)) return ["report", directory];
        string output = Path.Combine(IsLocal(directory) ? directory : "", TaskRegistry.Named(run.Task ?? "").Traits.SuggestedOutput);
        IEnumerable<string> reading = ReadingOptions.SelectMany(name => JobOption.Get(name).ToArguments(job));
        return ["predict", directory, job.Workload!, .. reading, "--output", output];
    }

    private static bool IsLocal(string path) => LocalPath.SchemeOf(path) is null;

    private static bool IsSame(string typed, string directory) =>
        IsLocal(typed) && IsLocal(directory) && Path.GetRelativePath(typed, directory) == ".";
}
