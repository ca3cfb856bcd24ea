using System.CommandLine;
using System.CommandLine.Parsing;
using System.Text.Json;
using Skein.Cli.Clusters;
using Skein.Cli.Train;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Clusters;
using Skein.Hosting.Launching;
using Skein.Jobs.Tuning;

namespace Skein.Cli.Tune;

/// <summary><c>skein tune</c>: hands a <see cref="Study"/> to a <see cref="JobTuner"/>, and prints the result.</summary>
internal static class TuneCommand
{
    public static readonly Option<string?> Space = NewOption.Text(
        "--space", "SPACE",
        "Options to search, as in \"learning-rate=log(1e-4,1e-1) batch-size=choice(32,64)\"; ranges: uniform, log, int, logint, choice");

    private static readonly Option<int?> Trials = NewOption.Number<int?>(
        "--trials", "N", "Number of trials, including those before a resume [default: 20, or the whole grid]");

    private static readonly Option<int> Parallel = NewOption.Count(
        "--parallel", "P", "Number of trials that run at once and share the cores");

    private static readonly Option<string> SamplerName = NewOption.WithDefault("--sampler", "NAME", "Sampler: tpe, random or grid", "tpe");

    private static readonly Option<string?> Scheduler = NewOption.Text(
        "--scheduler", "NAME", "asha pauses trials and promotes the best; none trains each one fully [default: asha]");

    private static readonly Option<int> Rungs = NewOption.WithDefault(
        "--rungs", "R", "Number of budgets at which asha compares the trials", new Asha().Rungs);

    private static readonly Option<int> Factor = NewOption.WithDefault(
        "--reduction-factor", "F", "ASHA promotes one in F trials, to F times the steps", new Asha().ReductionFactor);

    private static readonly Option<string?> Metric = NewOption.Text(
        "--metric", "NAME",
        "Validation metric: loss, accuracy, auc, average_precision, f1, rmse, mae, r2, perplexity, one of the task's own, or NAME:min or "
        + "NAME:max [default: the task's main metric, rmse for a regression over several models, or loss]");

    private static readonly Option<bool> SkipDefaults = NewOption.Flag(
        "--skip-defaults", "Skip the extra run with the default options, which shows whether the search beat them");

    private static readonly Option<string?> Submit = NewOption.Text(
        "--submit", "OPTIONS", "Run the trials on a cluster, with the options of skein submit, as in \"slurm --partition gpu --nodes 2\"");

    private static readonly Option<string?> TrialDirectory = NewOption.Text(
        "--trial-dir", "DIR",
        "Folder or URL (s3://, az://) for the trials' run directories, as the nodes see it [default: the run directory]");

    /// <summary>The options that the help lists.</summary>
    public static IReadOnlyList<Option> Options { get; } =
    [
        Space, Trials, Parallel, SamplerName, Scheduler, Rungs, Factor, Metric, SkipDefaults, Submit, TrialDirectory,
        JobFlags.Get("--resume"),
    ];

    public static Command Create() => NewCommand.Of(
        "tune", "Search for the best hyperparameters; also takes the options of skein train",
        [.. TrainSyntax.Symbols.Except([JobFlags.Get(Metric.Name)]).Union(Options)], Read, RunAsync);

    private static Request Read(ParseResult parsed)
    {
        if (LauncherEnvironment.HasRank()) throw new UsageException("skein tune starts its own jobs: run it once, without a launcher");
        JobSpec spec = TrainSyntax.Read(parsed);
        var space = SearchSpace.Parse(parsed.GetValue(Space) ?? throw new UsageException(
            "pass --space with the options to search, as in --space \"learning-rate=log(1e-4,1e-1) batch-size=choice(32,64)\""));
        string? scheduler = parsed.GetValue(Scheduler) is { } name ? Usage.OneOf("scheduler", name, ["asha", "none"]) : null;
        if (((Option[])[Rungs, Factor]).FirstOrDefault(parsed.IsWritten) is { } option)
        {
            scheduler = scheduler == "none" ? throw new UsageException($"{option.Name} needs --scheduler asha") : "asha";
        }

        var tuner = new JobTuner
        {
            Runner = TrainCommand.CreateRunner(parsed),
            ChosenMetric = parsed.GetValue(Metric),
            SkipDefaults = parsed.GetValue(SkipDefaults),
            TrialDirectory = parsed.GetValue(TrialDirectory),
        };
        if (parsed.GetValue(Submit) is { } submit) tuner = WithCluster(tuner, submit, parsed);
        // Stored studies of such servers began without a scheduler, and must resume with the same command.
        bool hasElasticServers = spec is { Balance: true, Consistency: not null };
        bool pauses = scheduler is null ? !hasElasticServers && tuner.CanPause(space, spec) : scheduler == "asha";
        var study = new Study(space)
        {
            Trials = parsed.GetValue(Trials),
            Parallel = parsed.GetValue(Parallel),
            Sampler = Enum.Parse<Sampler>(Usage.OneOf("sampler", parsed.GetRequiredValue(SamplerName), ["tpe", "random", "grid"]), true),
            Scheduler = pauses ? new Asha { Rungs = parsed.GetValue(Rungs), ReductionFactor = parsed.GetValue(Factor) } : null,
            Seed = spec.Seed ?? 0,
        };
        return new Request(tuner, study, spec, parsed);
    }

    // As one string, because the back ends and skein train have options of the same names, such as --partition.
    private static JobTuner WithCluster(JobTuner tuner, string options, ParseResult parsed)
    {
        ParseResult submit = parsed.RootCommandResult.Command.Parse(
            ["submit", .. CommandLineParser.SplitCommandLine(options), "--", "skein", "train", .. WorkloadOption.Arguments(parsed)],
            new ParserConfiguration { ResponseFileTokenReplacer = null });
        if (submit.Errors.Count > 0 || submit.Action is not System.CommandLine.Invocation.AsynchronousCommandLineAction)
        {
            throw new UsageException(
                $"--submit is '{options}': expected {string.Join(", ", BackendSyntax.All.Select(static syntax => syntax.Name))} "
                + "followed by its options; see skein submit --help");
        }

        (IClusterBackend backend, ClusterJob job) = SubmitCommand.Read(submit);
        if (job.Program != "skein")
        {
            throw new UsageException($"--submit has '{job.Program}', which is not an option; see skein submit --help");
        }

        return tuner with { Cluster = new ClusterRunner(backend), ClusterJob = job };
    }

    private static async Task<int> RunAsync(Request asked, CancellationToken cancellationToken)
    {
        using var backend = asked.Tuner.Cluster?.Backend as IDisposable;
        bool hasBegun = false;
        string? directory = null;
        JobTuner tuner = asked.Tuner with { DirectoryChosen = chosen => directory = chosen };
        using var interruption = Interruption.WithoutDeadline(cancellationToken);
        interruption.Abandoning = PrintResumeCommand;
        StudyResult result;
        try
        {
            result = await tuner.RunAsync(asked.Study with { TrialChanged = Show }, asked.Spec, interruption.Token);
        }
        catch (OperationCanceledException) when (hasBegun || asked.Spec.Resume)
        {
            Messages.Report("the study was stopped");
            PrintResumeCommand();
            return interruption.SavedExitCode;
        }

        if (result.Trials.Count < (asked.Study.Trials ?? asked.Study.TrialCount))
        {
            Console.Error.WriteLine($"the space is used up: it has only {result.Trials.Count} combinations, and none is trained twice");
        }

        bool isJson = asked.Parsed.GetValue(CommonOptions.Json);
        Console.WriteLine(isJson ? JsonSerializer.Serialize(result, TrainSummary.Json) : StudyReport.Of(result));
        if (result.Failure is { } failure) Messages.Report(failure);
        return result.Failure is null ? 0 : ExitCodes.Failed;

        void PrintResumeCommand()
        {
            if (hasBegun || asked.Spec.Resume) ResumeCommand.Print(asked.Parsed, directory);
        }

        void Show(Trial trial)
        {
            if (!hasBegun) Core.HostProcess.WriteLine(StudyReport.Introduction(asked.Tuner.Metric, trial));
            hasBegun = true;
            Core.HostProcess.WriteLine(StudyReport.Progress(trial));
        }
    }

    private sealed record Request(JobTuner Tuner, Study Study, JobSpec Spec, ParseResult Parsed);
}
