using System.CommandLine;
using Skein.Cli.Train;
using Skein.Collectives.Primitives;
using Skein.Jobs.Planning;
using Skein.Jobs.Specification;

namespace Skein.Cli.Plan;

/// <summary>The options of <c>skein plan</c>, as written on the command line.</summary>
internal static class PlanSyntax
{
    // As many as show a steady step after those that warm up.
    private const int DefaultCheckSteps = 12;
    private const int FewestCheckSteps = 4;

    private static readonly Argument<string> Workload = new("WORKLOAD") { Description = "Data or workload to plan for, as in skein train" };
    private static readonly Option<string?> Memory = NewOption.Text(
        "--memory", "SIZE", "Memory limit per worker, for example 24GiB [default: this machine's memory, divided among a host's workers]");
    private static readonly Option<string?> Bandwidth = NewOption.Text(
        "--bandwidth", "RATE",
        "Plan for separate hosts with this bandwidth each, for example 100Mbit [default: one host; 1Gbit between several]");
    private static readonly Option<string?> Latency = NewOption.Text(
        "--latency", "TIME", "Network latency, for example 1ms; requires --bandwidth [default: 0]");
    private static readonly Option<int?> Check = new("--check")
    {
        HelpName = "STEPS",
        Description = "Run the best plan for this many steps and compare the measurements with the prediction",
        Arity = ArgumentArity.ZeroOrOne,
    };

    // The model is measured without them, so their effects are derived from a transformer's configuration.
    private static readonly string[] OfMemory = ["--lora", "--precision", "--device", "--activation-checkpointing"];

    private static readonly HelpGroup[] OfModel =
        [HelpGroup.Data, HelpGroup.TableFormat, HelpGroup.Language, HelpGroup.Recommendations, HelpGroup.Schedule, HelpGroup.JobFiles];

    // A plan times one fit, on the data that this machine has.
    private static readonly string[] Unpredictable = ["--folds", "--refit", "--local-data"];

    private static readonly string[] Shared =
    [
        "--model", "--workers", "--batch-size", "--optimizer", "--learning-rate", "--weight-decay", "--max-gradient-norm", "--epochs",
        "--max-steps", "--gradient-accumulation", "--seed", "--trees", "--tree-option", .. OfMemory,
        .. JobOption.Of(OfModel).Select(static option => option.Name).Except(Unpredictable),
    ];

    public static Command Create(Func<PlanOptions, Task<int>> run) => NewCommand.Of(
        "plan", "Rank the ways to parallelize a job, and predict the speed-up from further machines for a table",
        [Workload, Memory, PlanHosts.Nodes, PlanHosts.Gpus, Bandwidth, Latency, Check, .. JobFlags.Named(Shared)],
        Read, (options, _) => run(options));

    internal static PlanOptions Read(ParseResult parsed)
    {
        JobSpec spec = JobFlags.Read(parsed, JobFlags.Inherited()) with { Workload = parsed.GetRequiredValue(Workload) };
        spec = PlanHosts.Apply(parsed, spec);
        var planner = new JobPlanner(spec);
        Option[] ofStrategies = [Check, Memory, PlanHosts.Nodes, PlanHosts.Gpus];
        if (!planner.HasStrategies && Array.Find(ofStrategies, option => parsed.GetResult(option) is not null) is { } unused)
        {
            throw new UsageException($"{unused.Name} compares the strategies of a network, but the model is {planner.Spec.Model}");
        }

        JobSpec unsupported = planner.MayRecompute ? spec with { ActivationCheckpointing = false } : spec;
        if (FindUntimedOption(unsupported) is { } untimed && !planner.EstimatesMemory)
        {
            if (untimed == "--device" && parsed.GetResult(PlanHosts.Gpus) is not null) untimed = PlanHosts.Gpus.Name;
            throw new UsageException($"skein plan takes {untimed} only with a pretrained --model: remove the option");
        }

        if (spec.Device == "cuda" && (parsed.GetResult(Memory) is null || parsed.GetResult(Check) is not null))
        {
            string remedy = parsed.GetResult(Check) is null ? $"pass one GPU's size, as in {Memory.Name} 80GiB" : $"remove {Check.Name}";
            throw new UsageException($"skein plan does not use a GPU when it plans for GPUs: {remedy}");
        }

        int workers = planner.Spec.Workers!.Value;
        if (planner.ExceedsMachine && parsed.GetResult(Check) is not null)
        {
            throw new UsageException($"{Check.Name} would run all {workers:N0} workers on this machine: remove it, or lower --workers");
        }

        NetworkEmulation? link = ReadLink(parsed);
        int hosts = PlanHosts.Count(parsed, planner, hasLink: link is not null);
        long memoryBytes = parsed.GetValue(Memory) is { } memory
            ? SizeOption.Parse(Memory.Name, memory)
            : GC.GetGCMemoryInfo().TotalAvailableMemoryBytes / (workers / hosts);
        int? steps = parsed.GetResult(Check) is null ? null : ReadSteps(parsed.GetValue(Check) ?? DefaultCheckSteps);
        return new PlanOptions(planner, memoryBytes, link, steps, TrainCommand.CreateRunner(parsed), [.. WorkloadOption.Arguments(parsed)])
        {
            Given = spec,
            HasGivenMemory = parsed.GetResult(Memory) is not null,
            Hosts = hosts,
        };
    }

    /// <summary>Returns an option of the job with which the model is not timed, or null.</summary>
    internal static string? FindUntimedOption(JobSpec spec) => Array.Find(OfMemory, spec.Has);

    private static int ReadSteps(int steps) =>
        steps >= FewestCheckSteps
            ? steps
            : throw new UsageException(
                $"{Check.Name} is {steps}: it must be at least {FewestCheckSteps}, because the first steps are slower");

    private static NetworkEmulation? ReadLink(ParseResult parsed)
    {
        if (parsed.GetValue(Bandwidth) is null && parsed.GetValue(Latency) is not null)
        {
            throw new UsageException($"{Latency.Name} needs {Bandwidth.Name}");
        }

        return NetworkEmulation.Parse(parsed.GetValue(Bandwidth), parsed.GetValue(Latency));
    }
}
