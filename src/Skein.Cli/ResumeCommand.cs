using System.CommandLine;
using Skein.Collectives.Rendezvous;

namespace Skein.Cli;

/// <summary>Prints the command that continues a stopped job: the user's own, with the options that it lacks.</summary>
internal static class ResumeCommand
{
    private const string Resume = "--resume";

    /// <summary>Prints the command of a job that resumes on request.</summary>
    /// <param name="parsed">The stopped command.</param>
    /// <param name="run">The run directory, which may be a default one; null if the command names its checkpoints.</param>
    /// <param name="programWords">The number of words at the end that belong to a user's program.</param>
    public static void Print(ParseResult parsed, string? run, int programWords = 0)
    {
        List<string> words = [.. parsed.Tokens.Select(static token => token.Value)];
        int end = words.Count - programWords;
        // In skein train -- DATA too, the separator ends the options.
        int separator = words.LastIndexOf("--", end - 1);
        if (separator >= 0 && separator >= end - 2) end = separator;

        string[] given = [.. words.Take(end).Select(static word => word.Split('=')[0])];
        string directory = CommonOptions.RunDirectory.Name;
        if (!given.Contains(Resume)) words.Insert(end, Resume);
        if (run is not null && !given.Contains(directory)) words.InsertRange(end, [directory, run]);
        Write(words);
    }

    /// <summary>Prints the command of a job that resumes unless it has the flag <paramref name="startsAnew"/>.</summary>
    public static void PrintUnchanged(ParseResult parsed, Option? startsAnew = null) =>
        Write(parsed.Tokens.Select(static token => token.Value).Where(word => word != startsAnew?.Name));

    private static void Write(IEnumerable<string> words)
    {
        // Another process has started this one with the job, and resumes it in its own way.
        if (Environment.GetEnvironmentVariable(JobSpec.Variable) is { Length: > 0 }) return;
        string lead = LauncherEnvironment.HasRank() ? "Continue by launching" : "Continue with";
        Messages.Inform($"{lead}: {string.Join(' ', ThisCommand.Suggest(words).Select(ShellWord.Quote))}");
    }
}
