using System.CommandLine;
using Skein.Collectives.Recording;
using Skein.Core.Files;
using Skein.Hosting.Observability;

namespace Skein.Cli.Observability;

/// <summary>The run that a command looks at.</summary>
internal static class RunArgument
{
    public static Argument<string> Run { get; } =
        new("RUN_DIR") { Description = "Directory or URL (s3://, az://) of a live or finished run" };

    /// <summary>Returns the folder that was named.</summary>
    /// <exception cref="UsageException">There is none.</exception>
    public static string Read(ParseResult parsed) => Open(parsed, parsed.GetRequiredValue(Run));

    /// <summary>Returns the directory, or a local copy of one in a bucket.</summary>
    /// <param name="parsed">The command line.</param>
    /// <param name="run">A path or URL.</param>
    /// <param name="follows">Whether a copy is kept up to date.</param>
    /// <exception cref="UsageException">The directory does not exist.</exception>
    public static string Open(ParseResult parsed, string run, bool follows = false)
    {
        string directory = Usage.Of(() => LocalPath.Checked(RemoteArguments.Records(parsed, run, follows), "RUN_DIR"));
        if (directory != run && !follows && Directory.GetFileSystemEntries(directory) is [])
        {
            throw new UsageException($"there is no run at {run}: check the URL and the endpoint");
        }

        StoredFormat.RunDirectory.CheckFolder(directory);
        if (Directory.Exists(directory)) return directory;
        // Where a command takes several folders, an option that there is not passes for one.
        throw new UsageException(directory.StartsWith('-')
            ? $"{CommandLine.DescribeUnknown(parsed, directory)}; see {CommandLine.SuggestHelp(parsed)}"
            : $"the directory {directory} does not exist: pass a run directory, for example runs/digits-1");
    }

    /// <summary>Returns what its ranks have recorded: every call, or only the recent ones of a large run.</summary>
    /// <exception cref="InvalidDataException">No rank has recorded anything there.</exception>
    public static IReadOnlyList<FlightRecording> Recordings(string directory, bool readsEveryCall)
    {
        IReadOnlyList<FlightRecording> recordings = readsEveryCall
            ? FlightRecording.ReadAll(directory, Messages.Report)
            : RunRecord.ReadRecordings(directory, Messages.Report);
        return recordings.Count > 0
            ? recordings
            : throw new InvalidDataException(
                $"{directory} contains no flight recorder files (rank-N.recorder); check that it is a run directory");
    }
}
