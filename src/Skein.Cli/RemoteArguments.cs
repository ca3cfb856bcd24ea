using System.CommandLine;
using System.Runtime.CompilerServices;
using Skein.Cli.Checkpoints;
using Skein.Cli.LibTorch;
using Skein.Collectives.Primitives;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Jobs.RemoteRuns;
using Skein.Workloads.Trained.Checkpoints;

namespace Skein.Cli;

/// <summary>Turns remote runs on a command line into local copies, which last until the command ends.</summary>
internal static class RemoteArguments
{
    private static readonly ConditionalWeakTable<ParseResult, List<RunCopy>> Copies = [];

    /// <summary>Returns a local path with the records of a run; a path is returned unchanged.</summary>
    /// <param name="parsed">The command line.</param>
    /// <param name="run">A path or URL.</param>
    /// <param name="follows">Whether the copy is kept up to date.</param>
    public static string Records(ParseResult parsed, string run, bool follows)
    {
        if (RunUrl.Of(run) is null) return run;
        RunCopy copy = Keep(parsed, RunCopy.OfRecords(run, parsed.GetValue(CheckpointPlace.Endpoint)));
        if (follows) copy.Follow(Messages.Report);
        return copy.Path;
    }

    /// <summary>Returns a local path with a model, which for a study is its best trial. A command downloads its one model once.</summary>
    /// <exception cref="UsageException">A study has no model.</exception>
    public static string Model(ParseResult parsed, string model)
    {
        try
        {
            model = StudyFiles.ResolveBestTrial(model);
        }
        catch (Exception error) when (error is FileNotFoundException or InvalidDataException)
        {
            throw new UsageException(error.Message);
        }

        if (CheckpointModel.IsAt(model)) LibTorchFetch.EnsureThereAsync().Block();
        return RunUrl.Of(model) is null
            ? model
            : (Copies.GetOrCreateValue(parsed).FirstOrDefault()
                ?? Keep(parsed, RunCopy.OfModel(model, parsed.GetValue(CheckpointPlace.Endpoint)))).Path;
    }

    /// <summary>Reads a job specification from a path, or the <c>job.json</c> of a run in a bucket.</summary>
    public static JobSpec LoadJob(ParseResult parsed, string file)
    {
        if (RunUrl.Of(file) is not { } url || Path.GetFileName(url) != RunFiles.Job)
        {
            return JobSpec.Load(Usage.Of(() => LocalPath.Checked(file, "--config")));
        }

        using var copy = RunCopy.OfFile(url, JobFlags.Read(parsed).S3Endpoint);
        return JobSpec.Load(copy.Path);
    }

    /// <summary>Deletes a command's copies.</summary>
    public static void Release(ParseResult parsed)
    {
        if (Copies.TryGetValue(parsed, out List<RunCopy>? copies)) copies.ForEach(static copy => copy.Dispose());
    }

    private static RunCopy Keep(ParseResult parsed, RunCopy copy)
    {
        Copies.GetOrCreateValue(parsed).Add(copy);
        return copy;
    }
}
