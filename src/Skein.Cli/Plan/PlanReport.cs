using Skein.Core.Units;
using Skein.Jobs.Planning;
using Skein.Jobs.Resolving;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Specification;
using Skein.Jobs.Strategies;
using Skein.Training.Planning;

namespace Skein.Cli.Plan;

/// <summary>A plan as it is printed.</summary>
internal sealed record PlanRow(
    string Mesh, int? Zero, string? Schedule, int? MicroBatches, long MemoryBytes, bool Fits, double BubbleFraction, long BytesPerStep,
    double StepSeconds, double SamplesPerSecond, string Command, double? Seconds, int GradientAccumulation, string Optimizer)
{
    public bool ActivationCheckpointing { get; init; }
}

/// <summary>A plan that is not possible, and the reason.</summary>
internal sealed record ImpossibleRow(string Mesh, int? Zero, string Reason);

/// <summary>The output of <c>skein plan</c>.</summary>
internal sealed record PlanReport(
    string Workload, string Model, int Workers, long MemoryBytes, int? BatchSize,
    IReadOnlyList<PlanRow> Plans, IReadOnlyList<ImpossibleRow>? Impossible, PlanCheck? Check, MachineReport? Machines)
{
    // A person reads the first few.
    private const int ShownPlans = 12;

    private const string BestLabel = "best: ";

    private static readonly string[][] Headers =
    [
        ["", "", "", "micro-", "", "", "", "MB sent", "seconds"],
        ["mesh", "zero", "schedule", "batches", "optimizer", "memory", "bubble", "a step", "a step"],
    ];

    public TrainingPlan? TrainingPlan { get; init; }

    /// <inheritdoc cref="PlanOptions.Hosts"/>
    public int? Hosts { get; init; }

    /// <summary>The card for which the times are modelled; null if they come from measurements on this CPU.</summary>
    public string? ModelledGpu { get; init; }

    public AutoForecast? Auto { get; init; }

    /// <inheritdoc cref="JobPlanner.Steps"/>
    public long? Steps { get; init; }

    /// <summary>The command of the best plan; null if none fits.</summary>
    public string? Command { get; init; }

    public static PlanRow Row(PlanPrediction prediction, PlanOptions options) => new(
        prediction.Plan.Mesh.ToString(), (int?)prediction.Plan.Zero, prediction.Plan.Schedule?.ToString(),
        prediction.Plan.Schedule is null ? null : prediction.Plan.MicroBatches,
        (long)prediction.MemoryBytes, prediction.MemoryBytes <= options.MemoryBytes,
        prediction.BubbleFraction, (long)prediction.BytesPerStep,
        prediction.StepSeconds, prediction.SamplesPerSecond, FormatCommand(ApplyPlan(prediction, options), options),
        options.Planner.PredictSeconds(prediction), prediction.Plan.MicroBatches,
        options.Planner.Recipes.Find(prediction.Plan).Plan.Optimizer)
    {
        ActivationCheckpointing = prediction.Plan.Recomputes,
    };

    /// <summary>Writes the ranking, with the lines of the best plan's command.</summary>
    public void WriteForPeople(TextWriter writer, IEnumerable<string> best, bool all)
    {
        string memory = Quantity.FormatBytes(MemoryBytes);
        string place = Hosts > 1 ? $"{Hosts:N0} hosts" : ModelledGpu is null ? "this machine" : "one host";
        WriteWrapped($"{Workload} {Model}, {Plural.Count(Workers, "worker")} on {place} with {memory} each");
        foreach (string line in PlanText.Describe(ApplyMicroBatches(TrainingPlan!, Plans[0]))) writer.WriteLine(line);
        writer.WriteLine();
        PlanRow[] shown = [.. all ? Plans : Plans.Take(ShownPlans)];
        foreach (string line in Printing.Columns([.. Headers, .. shown.Select(ListCells)])) writer.WriteLine(line);
        string recomputed = shown.Any(static row => row.ActivationCheckpointing) ? "; r with --activation-checkpointing" : "";
        writer.WriteLine($"memory and MB sent are per worker{recomputed}{(shown.All(static row => row.Fits) ? "" : "; * does not fit")}");
        if (shown.Any(row => row is { Fits: true, Schedule: not null } && row.StepSeconds < Plans[0].StepSeconds))
        {
            writer.WriteLine("pipelines rank lower than their times, which tend to be too optimistic");
        }

        if (!all && Plans.Count > ShownPlans) writer.WriteLine($"and {Plans.Count - ShownPlans} more; use --verbose to see all");
        foreach (ImpossibleRow row in Impossible ?? [])
        {
            WriteWrapped($"not {row.Mesh}{(row.Zero is { } zero ? $" zero {zero}" : "")}: {row.Reason}");
        }

        writer.WriteLine();
        foreach (string line in best) writer.WriteLine(line);
        if (Plans[0] is { Fits: true, Seconds: { } seconds })
        {
            string source = ModelledGpu is null ? "" : $", modelled for {ModelledGpu} GPUs";
            writer.WriteLine($"time: about {FormatTime(seconds)} for {Steps:N0} steps{source}");
        }

        if (Auto is not null) WriteWrapped($"ddp is bound by this network: {Auto}");
        if (Check is not { } check) return;
        double steps = check.PredictedStepSeconds / check.StepSeconds, bytes = (double)check.PredictedMemoryBytes / check.MemoryBytes;
        (string predicted, string measured) = (Quantity.FormatBytes(check.PredictedMemoryBytes), Quantity.FormatBytes(check.MemoryBytes));
        writer.WriteLine(
            $"step: predicted {check.PredictedStepSeconds:0.0000} s, measured {check.StepSeconds:0.0000} s ({steps:0.00} times)");
        writer.WriteLine($"memory: predicted {predicted}, measured {measured} ({bytes:0.00} times)");

        void WriteWrapped(string text) => writer.WriteLine(string.Join(writer.NewLine, TerminalText.Wrap("", text)));
    }

    // The training plan has the micro-batches that suit this machine, but the best row has those of the planned workers.
    private static TrainingPlan ApplyMicroBatches(TrainingPlan plan, PlanRow best)
    {
        if (plan.GradientAccumulation == best.GradientAccumulation) return plan;
        Dictionary<string, string> sources = plan.Sources.Where(static source => source.Key != "gradient_accumulation").ToDictionary();
        return plan with { GradientAccumulation = best.GradientAccumulation, Sources = sources };
    }

    private static string[] ListCells(PlanRow row) =>
    [
        row.Mesh,
        $"{row.Zero}",
        row.Schedule ?? "",
        $"{row.GradientAccumulation}{(row.ActivationCheckpointing ? " r" : "")}",
        row.Optimizer,
        Quantity.FormatBytes(row.MemoryBytes) + (row.Fits ? "" : "*"),
        row.Schedule is null ? "" : $"{row.BubbleFraction:P0}",
        $"{row.BytesPerStep / 1e6:0.0}",
        $"{row.StepSeconds:0.0000}",
    ];

    private static string FormatTime(double seconds) => seconds switch
    {
        >= 2 * TimeSpan.SecondsPerDay => $"{seconds / TimeSpan.SecondsPerDay:N1} days",
        >= 2 * TimeSpan.SecondsPerHour => $"{seconds / TimeSpan.SecondsPerHour:N1} hours",
        >= 2 * TimeSpan.SecondsPerMinute => $"{seconds / TimeSpan.SecondsPerMinute:N0} minutes",
        _ => $"{seconds:N0} s",
    };

    /// <summary>Returns the job that trains with a plan.</summary>
    public static JobSpec ApplyPlan(PlanPrediction prediction, PlanOptions options)
    {
        JobSpec spec = options.Planner.Apply(prediction.Plan);
        return PlanSyntax.FindUntimedOption(spec) is null ? spec with { PlannedStep = Math.Round(prediction.StepSeconds, 6) } : spec;
    }

    /// <summary>Returns the shell command that trains a job. That of a job on CPUs starts all workers on one machine.</summary>
    public static string FormatCommand(JobSpec spec, PlanOptions options)
    {
        bool isSubmitted = options.Planner.IsOnGpu && CountHosts(spec, options) > 1;
        string[] words = isSubmitted ? ListSubmission(spec, options) : ListWords(spec, options);
        return string.Join(' ', words.Select(ShellWord.Quote));
    }

    /// <summary>Returns the lines of the command that trains a job on the planned hosts, for people.</summary>
    public static IEnumerable<string> DescribeBest(JobSpec spec, PlanOptions options)
    {
        if (CountHosts(spec, options) == 1) return TerminalText.WrapCommand(BestLabel, ListWords(spec, options));
        string[] warning = spec.Backend == BackendSettings.Nccl ? ["NCCL does not encrypt its traffic between the hosts"] : [];
        return
        [
            .. TerminalText.WrapCommand(BestLabel, ListSubmission(spec, options)),
            "without Slurm, start the same job with skein submit ssh or skein submit kubernetes",
            .. warning,
        ];
    }

    // A plan may leave hosts out.
    private static int CountHosts(JobSpec spec, PlanOptions options) => Math.Max(1, (spec.Workers ?? 1) / options.WorkersPerHost);

    // On its own, skein train would start all workers on one machine.
    private static string[] ListSubmission(JobSpec spec, PlanOptions options)
    {
        string[] workers = options.WorkersPerHost > 1 ? ["-n", $"{options.WorkersPerHost}"] : [];
        string[] gpus = options.Planner.IsOnGpu ? ["--gpus", $"{options.WorkersPerHost}"] : [];
        string[] job = ListWords(spec with { Workers = null }, options);
        return ["skein", "submit", "slurm", "--nodes", $"{CountHosts(spec, options)}", .. workers, .. gpus, "--", .. job];
    }

    private static string[] ListWords(JobSpec spec, PlanOptions options)
    {
        // The job first, then the plan.
        string[] last =
        [
            "--workers", "--backend", "--strategy", "--mesh", "--zero", "--schedule", "--micro-batches", "--gradient-accumulation",
            "--activation-checkpointing", "--planned-step",
        ];
        // A default model stays a default, because its name would rule out other choices.
        JobSpec given = spec with { Workload = null, Model = options.Given.Model };
        IEnumerable<string> flags = JobOption.Flags.OrderBy(option => Array.IndexOf(last, option.Name))
            .SelectMany(option => option.ToArguments(given));
        return ["skein", "train", spec.Workload!, .. options.WorkloadArguments, .. flags];
    }
}
