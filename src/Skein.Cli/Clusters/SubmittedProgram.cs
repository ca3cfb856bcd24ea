using System.CommandLine;
using System.CommandLine.Invocation;
using System.CommandLine.Parsing;
using Skein.Cli.Launch;
using Skein.Cli.Train;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Hosting.Clusters;
using Skein.Jobs.Settings;
using Skein.Jobs.Specification;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Clusters;

/// <summary>Parses what <c>skein submit</c> is to run, once, so that back ends get values and mistakes show before any wait.</summary>
/// <remarks>
/// No shell interprets the program's arguments. <c>-n</c> sets the ranks, so the program takes no <c>--workers</c>. If the program is
/// <c>skein launch</c>, its options go to the nodes' launchers. <c>--run-dir</c> may stand on either command, and makes a trainer save on
/// SIGTERM. A <c>--config</c> file is read on this machine, and flags override it. If it exists only on the nodes, its <c>run_dir</c> and
/// <c>grace</c> must also be passed as flags.
/// <para>
/// For <c>skein train</c>, <c>--run-dir</c> may come before or after the <c>--</c>.
/// </para>
/// </remarks>
internal static class SubmittedProgram
{
    // These mean the same to skein submit, launch and train.
    private static readonly string[] Shared =
    [
        "--run-dir", "--checkpoint-dir", "--checkpoint-every", "--checkpoint-interval", "--keep", "--resume", "--grace", "--elastic",
        "--preemptible", "--seed",
    ];

    /// <summary>Returns the job with the options of its launchers and of its <c>skein train</c> in its properties.</summary>
    /// <exception cref="UsageException">A <c>skein</c> command is invalid, or the job would overwrite checkpoints.</exception>
    public static ClusterJob Resolve(ParseResult submit, ClusterJob job, BackendSyntax backend)
    {
        ParseResult? program = NodeCommand.SkeinArgumentsOf(job) is { } words ? Parse(submit, words, "the job's skein command") : null;
        if (Runs(program, "launch"))
        {
            // The nodes' launchers take its place.
            string[] inner = program!.GetRequiredValue(LaunchCommand.Program);
            string[] options = [.. job.LaunchOptions, .. Written(program).SelectMany(WordsOf)];
            return Resolve(submit, job with { Program = inner[0], Arguments = inner[1..], LaunchOptions = options }, backend);
        }

        var given = new JobSpec();
        List<string> forLauncher = [];
        ParseResult launch = Parse(submit, ["launch", .. job.LaunchOptions, "--", "program"], "--launch");
        if (launch.GetValue(LaunchCommand.Program) is [var stray, _, ..]) throw new UsageException($"skein launch has no option '{stray}'");
        if (launch.IsWritten(LaunchCommand.Advertise) && job.Nodes > 1)
        {
            throw new UsageException(
                "--advertise would give every node the same address: set SKEIN_ADVERTISE on each node, or address= in the file of --hosts");
        }

        foreach (OptionResult option in Written(submit).Where(static one => Shared.Contains(one.Option.Name)).Concat(Written(launch)))
        {
            if (Shared.Contains(option.Option.Name)) given = given.With(option.Option.Name, option.GetValueOrDefault<object?>());
            else if (option.Option.Name == "-n") job = job with { WorkersPerNode = LaunchCommand.ReadProcesses(launch)!.Value };
            else if (option.Option == LaunchCommand.Ports) job = job with { Ports = LaunchCommand.ReadPorts(launch) };
            else if (option.Option.Name is not ("--nodes" or "--node-rank" or "--rendezvous")) forLauncher.AddRange(WordsOf(option));
            else throw new UsageException($"skein submit sets the {option.Option.Name} of each node's skein launch: remove it");
        }

        bool trains = Runs(program, "train");
        string? config = trains ? program!.GetValue(TrainSyntax.Config) : null;
        // The file may exist only on the nodes, as in a mounted ConfigMap.
        bool isRemote = config is not null && LocalPath.SchemeOf(config) is null && !Path.Exists(config);
        JobSpec spec = !trains ? given : Override(TrainSyntax.Read(isRemote ? WithoutConfig(submit, program!) : program!), given, program!);
        spec = spec with { RunDirectory = spec.RunDirectory ?? backend.DefaultRunDirectory(job) };
        job = job with { LaunchOptions = forLauncher };
        job = trains ? AsTraining(job, spec, program!, isRemote ? config : null) : AsProgram(job, spec);
        job.Validate();
        // Every node's launcher would refuse a bad strategy, but only after the wait for the cluster.
        LaunchStrategySyntax.Read(launch, [job.Program, .. job.Arguments], job.Nodes * job.WorkersPerNode);

        string? checkpoints = spec.CheckpointDirectory ?? (job.RunDirectory is { } run ? $"{run}/{RunFiles.CheckpointFolder}" : null);
        bool startsOver = !job.Resume && spec.ResumeFrom is null;
        if (backend.SharesFiles && startsOver && checkpoints is not null && LocalPath.SchemeOf(checkpoints) is null)
        {
            LaunchCheckpointSyntax.Check(new CheckpointOptions(checkpoints));
        }

        return job;
    }

    /// <summary>Returns the words that repeat the given options, as far as a command line has them.</summary>
    public static IEnumerable<string> ListWords(ParseResult parsed, IEnumerable<Option> options) =>
        options.Where(parsed.IsWritten).SelectMany(option => WordsOf(parsed.GetResult(option)!));

    private static ClusterJob AsProgram(ClusterJob job, JobSpec spec) => job with
    {
        RunDirectory = spec.RunDirectory,
        CheckpointEvery = (int?)spec.CheckpointEvery,
        Resume = spec.Resume,
        Grace = LaunchSettings.ReadGrace(spec),
        Elastic = LaunchSettings.ReadElastic(spec, started: null),
        Preemptible = spec.Preemptible,
        LaunchOptions =
        [
            .. job.LaunchOptions,
            .. ((string[])["--checkpoint-dir", "--checkpoint-interval", "--keep", "--seed"])
                .SelectMany(name => JobOption.Get(name).ToArguments(spec)),
        ],
        Resolution = new(IsTraining: false, CanResume: (spec.RunDirectory ?? spec.CheckpointDirectory) is not null),
    };

    private static ClusterJob AsTraining(ClusterJob job, JobSpec spec, ParseResult train, string? remoteConfig)
    {
        // Before the options of the job, dotnet's first argument names the tool.
        IEnumerable<string> host = job.Arguments.SkipLast(NodeCommand.SkeinArgumentsOf(job)!.Count);
        IEnumerable<string> general = ListWords(train, [WorkloadOption.Assemblies, CommonOptions.Json, CommonOptions.Verbose]);
        job = (job with { Arguments = [.. host, "train"] }).WithTraining(spec);
        job = job with { Arguments = [.. job.Arguments, .. general] };
        if (remoteConfig is null) return job;
        Messages.Report(
            $"the --config file {remoteConfig} is not on this machine, so each node must have it, and restarts get --resume. If it sets "
            + "run_dir, grace, elastic, chaos, trace or hang_after, pass them as flags too");
        return job with { Arguments = [.. job.Arguments, "--config", remoteConfig], Resolution = new(IsTraining: true, CanResume: true) };
    }

    // Flags override the file, and those of skein train override those of skein submit.
    private static JobSpec Override(JobSpec spec, JobSpec given, ParseResult train)
    {
        foreach (JobOption option in Shared.Select(JobOption.Get))
        {
            if (option.ValueIn(given) is not { } value || value.Equals(option.ValueIn(spec))) continue;
            string conflict = $"the job's {option.Name} is {value}, but that of skein train is {option.ValueIn(spec)}";
            if (!train.IsWritten(JobFlags.Get(option.Name))) spec = spec.With(option.Name, value);
            else if (option.Name == "--run-dir") throw new UsageException($"{conflict}: give only one");
            else Messages.Report($"{conflict}, which applies");
        }

        return spec;
    }

    private static ParseResult Parse(ParseResult submit, IReadOnlyList<string> words, string source)
    {
        ParseResult parsed = submit.RootCommandResult.Command.Parse(words, new ParserConfiguration { ResponseFileTokenReplacer = null });
        return parsed.Action is ParseErrorAction ? throw new UsageException($"in {source}: {CommandLine.Describe(parsed)}") : parsed;
    }

    private static ParseResult WithoutConfig(ParseResult submit, ParseResult train)
    {
        OptionResult config = train.GetResult(TrainSyntax.Config)!;
        IEnumerable<Token> rest = train.Tokens.Where(token => token != config.IdentifierToken && !config.Tokens.Contains(token));
        return Parse(submit, [.. rest.Select(static token => token.Value)], "the job's skein command");
    }

    // Not with --help, which has another action.
    private static bool Runs(ParseResult? parsed, string command) => parsed is { CommandResult: var result }
        && result.Command.Name == command && result.Parent == parsed.RootCommandResult && parsed.Action == result.Command.Action;

    private static IEnumerable<OptionResult> Written(ParseResult parsed) =>
        parsed.CommandResult.Command.Options.Concat(parsed.RootCommandResult.Command.Options).Where(parsed.IsWritten)
            .Select(option => parsed.GetResult(option)!);

    private static IEnumerable<string> WordsOf(OptionResult written) => written.Tokens is []
        ? [written.Option.Name]
        : written.Tokens.SelectMany(token => (string[])[written.Option.Name, token.Value]);
}
