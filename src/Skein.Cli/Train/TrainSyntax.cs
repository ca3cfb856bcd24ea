using System.CommandLine;
using Skein.Collectives.Rendezvous;
using Skein.Jobs.Settings;
using Skein.Jobs.Specification;
using Skein.Workloads;

namespace Skein.Cli.Train;

/// <summary>The command line of <c>skein train</c>. Its flags are the properties of <see cref="JobSpec"/>.</summary>
internal static class TrainSyntax
{
    public static readonly Option<string?> Model = JobFlags.Get<string?>("--model");
    public static readonly Option<string?> Strategy = JobFlags.Get<string?>("--strategy");
    public static readonly Option<string?> Config = NewOption.Text(
        "--config", "FILE", "Job specification in JSON or YAML, or a run's job.json (also in s3://, az://); flags override its values");

    private static readonly Argument<string> WorkloadName = new("DATA")
    {
        Description = "Data file, folder, glob or URL (s3://, az://) to train on, or a workload: "
            + string.Join(", ", Workload.All.Select(static workload => workload.Name)),
        Arity = ArgumentArity.ZeroOrOne,
        DefaultValueFactory = static _ => WorkloadChoice.Default,
    };

    /// <summary>The syntax of a command that takes a job.</summary>
    public static Symbol[] Symbols { get; } =
    [
        WorkloadName, Config,
        .. JobFlags.Named(JobOption.Flags.Select(static option => option.Name).Except(["--workload"])).Except(CommonOptions.All),
    ];

    /// <summary>Returns the job: the file of <c>--config</c> or the parent process's specification, overridden by the flags.</summary>
    /// <exception cref="UsageException">The file is invalid.</exception>
    public static JobSpec Read(ParseResult parsed)
    {
        JobSpec? inherited = JobFlags.Inherited();
        // A worker repeats its launcher's command line, but the file may have changed since the launcher read it.
        bool readsFile = parsed.GetValue(Config) is not null && (inherited is null || !LauncherEnvironment.HasRank());
        JobSpec spec = JobFlags.Read(parsed, readsFile ? RemoteArguments.LoadJob(parsed, parsed.GetValue(Config)!) : inherited);
        return parsed.GetResult(WorkloadName) is { Tokens: [var name] } ? spec with { Workload = name.Value } : spec;
    }
}
