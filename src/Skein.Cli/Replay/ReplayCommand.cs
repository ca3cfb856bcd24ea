using System.CommandLine;
using System.CommandLine.Parsing;
using System.Diagnostics;
using System.Globalization;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Cli.Launch;
using Skein.Cli.Train;
using Skein.Cli.Train.Strategies;
using Skein.Collectives.Files;
using Skein.Training.Elastic;

namespace Skein.Cli.Replay;

/// <summary>
/// <c>skein replay RUN_DIR</c>: does a training again with as many workers in each step as it had, but without what went wrong. It ends
/// with the same parameters, bit for bit, if nothing was lost or counted twice when workers came and went.
/// </summary>
internal static class ReplayCommand
{
    // One after the last step, whichever that is.
    private const long Never = 1L << 40;

    // The file that makes a folder a replay's, whose results the next one may replace.
    private const string Mark = "replay-of";

    private static readonly Argument<string> Run = new("RUN_DIR")
    {
        Description = "Run directory, containing config.json and membership.jsonl",
    };

    // What went wrong, what was to help against it, and what each stretch gets anew.
    private static readonly string[] LeftOut =
    [
        .. ElasticSyntax.All.Concat(ChaosSyntax.All).Concat(CheckpointSyntax.All).Select(static option => option.Name),
        "--verify-replicas", TrainSyntax.Straggler.Name,
        "--workers", "--max-steps", CommonOptions.Json.Name, CommonOptions.RunDirectory.Name, CommonOptions.Verbose.Name,
    ];

    public static Command Create()
    {
        var command = new Command("replay", "Replay an elastic run without its failures and reproduce its result bit for bit") { Run };
        command.SetAction(Read, RunAsync);
        return command;
    }

    private static Plan Read(ParseResult parsed)
    {
        string run = parsed.GetRequiredValue(Run);
        StoredFormat.RunDirectory.CheckFolder(run);
        (string[] arguments, int threads) = ReadConfiguration(Path.Combine(run, "config.json"));
        // A launcher may have named the folder, without which --resume would be refused.
        string folder = CommonOptions.RunDirectory.Name;
        if (!arguments.Any(word => word.StartsWith(folder, StringComparison.Ordinal))) arguments = [.. arguments, folder, run];
        ParseResult training = SkeinCommand.Create().Parse(arguments, new ParserConfiguration { ResponseFileTokenReplacer = null });
        if (training.Errors.Count > 0)
        {
            throw new UsageException($"the command of {run} is not valid in this version: {training.Errors[0].Message}");
        }

        TrainingGeneration[] generations = ReadMembers(Path.Combine(run, RunDirectory.Membership));
        List<Stretch> stretches = StretchesOf(generations);
        TrainOptions options = TrainSyntax.Read(training, stretches[0].Workers);
        TrainStrategy strategy = options.Strategy;
        if (strategy.WhyNotRepeatable is { } reason)
        {
            throw new UsageException($"the run used --strategy {strategy.Name}, {reason}, so it cannot be reproduced bit for bit");
        }

        if (options.Compression is { Rules: var rules } && rules.Specs.Any(static spec => spec.HasErrorFeedback)
            && options.Redundancy is null && !strategy.DividesState && generations.Any(static generation => generation.Lost > 0))
        {
            throw new UsageException(
                $"the run used --compression {rules} without {ElasticSyntax.Mirrored.Name}: a failed worker's residuals were lost, "
                + "so it cannot be reproduced bit for bit");
        }

        string directory = parsed.GetValue(CommonOptions.RunDirectory) ?? Path.Combine(run, "replay");
        if (Directory.Exists(directory) && Directory.EnumerateFileSystemEntries(directory).Any()
            && !File.Exists(Path.Combine(directory, Mark)))
        {
            throw new UsageException($"{directory} has files that are not from a replay: choose another {folder}");
        }

        bool grows = training.IsWritten(ElasticSyntax.Growth);
        string[] leftOut = grows ? [.. LeftOut, TrainSyntax.BatchSize.Name, TrainSyntax.LearningRate.Name] : LeftOut;
        string[] kept = [training.CommandResult.Command.Name, .. training.CommandResult.Children.SelectMany(part => Write(part, leftOut))];
        return new Plan(
            kept,
            workers =>
            [
                // Only workers that may come and go share a batch that does not divide by them.
                .. strategy.IsElastic ? (string[])[ElasticSyntax.Size.Name, $"{workers}:{workers}"] : [],
                .. grows ? Sized(TrainSyntax.Read(training, workers)) : [],
            ],
            stretches, training.GetValue<long?>("--max-steps"),
            threads, run, directory, parsed.GetValue(CommonOptions.Json), parsed.GetValue(CommonOptions.Verbose));
    }

    /// <summary>Returns the options that say what batch and learning rate so many workers had.</summary>
    private static string[] Sized(TrainOptions options) =>
    [
        TrainSyntax.BatchSize.Name, Text(options.BatchSize),
        TrainSyntax.LearningRate.Name, options.LearningRate.ToString("R", CultureInfo.InvariantCulture),
    ];

    /// <summary>Returns a part of the training's command line as it was, or nothing where it is left out.</summary>
    private static IEnumerable<string> Write(SymbolResult part, string[] leftOut) => part switch
    {
        OptionResult { Implicit: false } option when !leftOut.Contains(option.Option.Name) =>
            [option.Option.Name, .. option.Tokens.Select(static token => token.Value)],
        ArgumentResult argument => argument.Tokens.Select(static token => token.Value),
        _ => [],
    };

    private static (string[] Command, int Threads) ReadConfiguration(string path)
    {
        try
        {
            using JsonDocument configuration = JsonDocument.Parse(BoundedFile.ReadAllBytes(path));
            JsonElement run = configuration.RootElement;
            return (
                [.. run.GetProperty("command").EnumerateArray().Select(static word => word.GetString()!)],
                run.GetProperty("threads_per_worker").GetInt32());
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or JsonException or KeyNotFoundException)
        {
            throw new UsageException($"{path} is not a valid run configuration ({error.Message}): pass a run directory of skein train");
        }
    }

    private static TrainingGeneration[] ReadMembers(string path)
    {
        try
        {
            return [.. BoundedFile.ReadLines(path).Select(static line =>
                JsonSerializer.Deserialize<TrainingGeneration>(line, RunDirectory.MembershipJson)!)];
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or JsonException)
        {
            throw new UsageException($"{path} is not a valid membership log ({error.Message}): pass a run directory of skein train");
        }
    }

    /// <summary>Returns how many workers made which steps, where those that were done again count in the end only.</summary>
    private static List<Stretch> StretchesOf(IReadOnlyList<TrainingGeneration> generations)
    {
        var stretches = new List<Stretch>();
        foreach (TrainingGeneration generation in generations)
        {
            stretches.RemoveAll(before => before.From >= generation.Step);
            var stretch = new Stretch(generation.Step, generation.WorldSize, generation.Transport);
            if (stretches is not [.., var last] || last with { From = stretch.From } != stretch) stretches.Add(stretch);
        }

        return stretches is [{ From: 0 }, ..]
            ? stretches
            : throw new UsageException(
                $"the run's {RunDirectory.Membership} does not start at step 0: only a whole run can be replayed");
    }

    private static async Task<int> RunAsync(Plan plan, CancellationToken cancellationToken)
    {
        Directory.CreateDirectory(plan.Directory);
        await File.WriteAllLinesAsync(Path.Combine(plan.Directory, Mark), [Path.GetFullPath(plan.Run)], cancellationToken);
        string checkpoints = Path.Combine(plan.Directory, CheckpointSettings.FolderName);
        if (Directory.Exists(checkpoints)) Directory.Delete(checkpoints, recursive: true);
        foreach ((int index, Stretch stretch) in plan.Stretches.Index())
        {
            bool isLast = index == plan.Stretches.Count - 1;
            long? end = isLast ? plan.MaxSteps : plan.Stretches[index + 1].From;
            string steps = end is { } step ? $"steps {stretch.From + 1} to {step}" : $"from step {stretch.From + 1} on";
            await Console.Error.WriteLineAsync($"{steps}: {stretch.Workers} worker{(stretch.Workers == 1 ? "" : "s")}");
            int code = await TrainAsync(plan, stretch, end, isLast, cancellationToken);
            if (code != 0) return code;
        }

        (string? first, string? second) = (ChecksumIn(plan.Run), ChecksumIn(plan.Directory));
        if (first is null || first == second) return 0;
        string advice = plan.Stretches.Any(static stretch => stretch.Transport == "shm+tcp")
            ? "several hosts sum gradients in another order than one host, unless the run uses --transport tcp --algorithm ring"
            : "compare their metrics.jsonl";
        CommandLine.Report($"the replay's parameter checksum is {second}, but the run's is {first}: {advice}");
        return CommandLine.Failed;
    }

    /// <returns>Null where the run has not ended.</returns>
    private static string? ChecksumIn(string run)
    {
        string path = Path.Combine(run, "summary.json");
        return File.Exists(path) ? (string?)JsonNode.Parse(BoundedFile.ReadAllBytes(path))?["parameter_checksum"] : null;
    }

    /// <summary>Trains until that step, from where the stretch before has saved.</summary>
    private static async Task<int> TrainAsync(Plan plan, Stretch stretch, long? end, bool isLast, CancellationToken cancellationToken)
    {
        (string program, string[] host) = ThisCommand.Read();
        string[] arguments =
        [
            .. host[..ThisCommand.HostArguments], .. plan.Training, .. plan.Sized(stretch.Workers), "--workers", Text(stretch.Workers),
            .. end is { } step ? (string[])["--max-steps", Text(step)] : [],
            .. isLast ? [] : (string[])["--checkpoint-every", Text(Never), "--keep", "1"],
            .. stretch.From > 0 ? (string[])["--resume"] : [],
            CommonOptions.RunDirectory.Name, plan.Directory,
            .. plan.IsJson ? (string[])[CommonOptions.Json.Name] : [], .. plan.IsVerbose ? (string[])[CommonOptions.Verbose.Name] : [],
        ];
        // What the stretches before the last say of their results is not the run's. Fewer workers would have more threads each than they
        // had, which add up in another order.
        var start = new ProcessStartInfo(program, arguments) { RedirectStandardOutput = !isLast };
        start.Environment["OMP_NUM_THREADS"] = Text(plan.Threads);
        // So do the algorithms of another transport.
        if (stretch.Transport is "tcp" or "shm") start.Environment["SKEIN_TRANSPORT"] = stretch.Transport;
        using Process training = Process.Start(start)!;
        try
        {
            if (!isLast) await training.StandardOutput.ReadToEndAsync(cancellationToken);
            await training.WaitForExitAsync(cancellationToken);
            return training.ExitCode;
        }
        finally
        {
            if (!training.HasExited) training.Kill(entireProcessTree: true);
        }
    }

    private static string Text(long number) => number.ToString(CultureInfo.InvariantCulture);

    /// <summary>Steps that so many workers made together.</summary>
    /// <param name="From">How many had been done before.</param>
    /// <param name="Workers">How many.</param>
    /// <param name="Transport">What connected them.</param>
    private sealed record Stretch(long From, int Workers, string? Transport);

    /// <summary>The training that is to be done again.</summary>
    private sealed record Plan(
        string[] Training, Func<int, string[]> Sized, IReadOnlyList<Stretch> Stretches, long? MaxSteps, int Threads,
        string Run, string Directory, bool IsJson, bool IsVerbose);
}
