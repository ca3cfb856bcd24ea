using System.CommandLine;
using Skein.ParameterServer;

namespace Skein.Cli.Servers;

/// <summary>The checkpoint options of <c>parameter-server coordinate</c>, which the coordinator hands to the job's workers.</summary>
internal static class JobCheckpointSyntax
{
    private static readonly Option<string?> Directory = NewOption.Text(
        "--checkpoint-dir", "DIR", "Folder for the job's checkpoints; every worker must see it at the same path");
    private static readonly Option<long?> Every = NewOption.Number<long?>("--checkpoint-every", "K", "Save a checkpoint every K steps");
    private static readonly Option<bool> Resume = NewOption.Flag("--resume", "Resume from the latest checkpoint, if there is one");

    public static IReadOnlyList<Option> All { get; } = [Directory, Every, Resume];

    /// <summary>Returns the job's settings with these options.</summary>
    /// <exception cref="UsageException">The options do not fit together.</exception>
    public static JobSettings Apply(ParseResult parsed, JobSettings settings)
    {
        (string? directory, long? every, bool resume) = (parsed.GetValue(Directory), parsed.GetValue(Every), parsed.GetValue(Resume));
        bool isUsed = every is not null || resume;
        if (string.IsNullOrEmpty(directory))
        {
            return isUsed ? throw new UsageException($"{(resume ? Resume.Name : Every.Name)} needs {Directory.Name} DIR") : settings;
        }

        if (!isUsed) throw new UsageException($"{Directory.Name} needs {Every.Name} K or {Resume.Name}");
        if (directory.Contains("://", StringComparison.Ordinal))
        {
            throw new UsageException($"{Directory.Name} is '{directory}': give a folder here, or pass the URL to each worker");
        }

        return settings with
        {
            CheckpointDirectory = Path.GetFullPath(directory),
            CheckpointEvery = every is { } steps ? Usage.AtLeast(Every.Name, steps, 1) : 0,
            Restore = resume,
        };
    }
}
