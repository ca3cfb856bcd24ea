using System.CommandLine;
using System.CommandLine.Invocation;
using Skein.Cli.Launch;
using Skein.Cli.Train;
using Skein.Collectives;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Hosting.Clusters;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Clusters;

/// <summary>Prepares a job whose nodes run this same <c>skein</c>, so that mistakes show now rather than after a wait in a queue.</summary>
internal static class LocalProgram
{
    /// <summary>Returns the job with this executable as its launcher.</summary>
    /// <param name="parsed">The command line of <c>skein submit</c>.</param>
    /// <param name="job">The job.</param>
    /// <param name="defaultRunDirectory">The run directory of a job that names none; null for none.</param>
    /// <exception cref="UsageException">The arguments of <c>skein</c> are invalid, or it would overwrite checkpoints.</exception>
    public static ClusterJob Prepare(ParseResult parsed, ClusterJob job, string? defaultRunDirectory)
    {
        JobSpec? spec = NodeCommand.SkeinArgumentsOf(job) is { } arguments ? ReadTraining(parsed, arguments) : null;
        job = job with
        {
            Launcher = ThisCommand.Prefix(),
            RunDirectory = NodeCommand.RunDirectoryOf(job) ?? spec?.RunDirectory ?? defaultRunDirectory,
            Elastic = job.Elastic ?? (spec?.Elastic is { } size ? ElasticSize.Parse(size) : null),
        };
        job.Validate();
        bool startsOver = !job.Resume && spec is null or { Resume: false, ResumeFrom: null, CheckpointDirectory: null };
        if (startsOver && job.RunDirectory is { } directory && LocalPath.SchemeOf(directory) is null)
        {
            LaunchCheckpointSyntax.Check(new CheckpointOptions(Path.Combine(directory, RunFiles.CheckpointFolder)));
        }

        return job;
    }

    private static JobSpec? ReadTraining(ParseResult submit, IReadOnlyList<string> arguments)
    {
        var verbatim = new ParserConfiguration { ResponseFileTokenReplacer = null };
        ParseResult parsed = submit.RootCommandResult.Command.Parse(arguments, verbatim);
        if (parsed.Action is ParseErrorAction) throw new UsageException($"in the job's skein command: {CommandLine.Describe(parsed)}");
        if (parsed.CommandResult.Command.Name != "train") return null;
        // The file may exist only on the nodes.
        return parsed.GetValue(TrainSyntax.Config) is { } file && !File.Exists(file) ? JobFlags.Read(parsed) : TrainSyntax.Read(parsed);
    }
}
