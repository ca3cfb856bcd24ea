using Skein.Core.Units;
using Skein.Jobs.Planning;
using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Specification;
using Skein.Jobs.Strategies;
using Skein.Training.Planning;

namespace Skein.Cli.Plan;

/// <summary>A plan as it is printed.</summary>
internal sealed record PlanRow(
    string Mesh, int? Zero, string? Schedule, int? MicroBatches, long MemoryBytes, bool Fits, double BubbleFraction, long BytesPerStep,
    double StepSeconds, double SamplesPerSecond, string Command, double? Seconds, int GradientAccumulation, string Optimizer);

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
        options.Planner.Recipes.Find(prediction.Plan).Plan.Optimizer);

    /// <summary>Writes the ranking, with the lines of the best plan's command.</summary>
    public void WriteForPeople(TextWriter writer, IEnumerable<string> best, bool all)
    {
        string memory = Quantity.FormatBytes(MemoryBytes);
        string place = Hosts > 1 ? "separate hosts" : "this machine";
        WriteWrapped($"{Workload} {Model}, {Workers} workers on {place} with {memory} each");
        foreach (string line in PlanText.Describe(ApplyMicroBatches(TrainingPlan!, Plans[0]))) writer.WriteLine(line);
        writer.WriteLine();
        PlanRow[] shown = [.. all ? Plans : Plans.Take(ShownPlans)];
        foreach (string line in Printing.Columns([.. Headers, .. shown.Select(ListCells)])) writer.WriteLine(line);
        writer.WriteLine($"memory and MB sent are per worker{(shown.All(static row => row.Fits) ? "" : "; * does not fit")}");
        if (!all && Plans.Count > ShownPlans) writer.WriteLine($"and {Plans.Count - ShownPlans} more; use --verbose to see all");
        foreach (ImpossibleRow row in Impossible ?? [])
        {
            WriteWrapped($"not {row.Mesh}{(row.Zero is { } zero ? $" zero {zero}" : "")}: {row.Reason}");
        }

        writer.WriteLine();
        foreach (string line in best) writer.WriteLine(line);
        if (Plans[0] is { Fits: true, Seconds: { } seconds }) writer.WriteLine($"time: about {FormatTime(seconds)} for {Steps:N0} steps");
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
        $"{row.GradientAccumulation}",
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

    /// <summary>Returns the shell command that trains a job.</summary>
    public static string FormatCommand(JobSpec spec, PlanOptions options) =>
        string.Join(' ', ListWords(spec, options).Select(ShellWord.Quote));

    /// <summary>Returns the lines of that command for people.</summary>
    public static IEnumerable<string> DescribeBest(JobSpec spec, PlanOptions options)
    {
        int hosts = Math.Min(options.Hosts, spec.Workers ?? 1);
        if (hosts == 1) return TerminalText.WrapCommand(BestLabel, ListWords(spec, options));

        // On its own, skein train would start all workers on one machine.
        string[] gpus = spec.Device == "cuda" ? ["--gpus", "1"] : [];
        string[] submit = ["skein", "submit", "slurm", "--nodes", $"{hosts}", .. gpus, "--"];
        IEnumerable<string> command = TerminalText.WrapCommand(BestLabel, [.. submit, .. ListWords(spec with { Workers = null }, options)]);
        return command.Append("without Slurm, start the same job with skein submit ssh or skein submit kubernetes");
    }

    private static string[] ListWords(JobSpec spec, PlanOptions options)
    {
        // The job first, then the plan.
        string[] last =
            ["--workers", "--strategy", "--mesh", "--zero", "--schedule", "--micro-batches", "--gradient-accumulation", "--planned-step"];
        // A default model stays a default, because its name would rule out other choices.
        JobSpec given = spec with { Workload = null, Model = options.Given.Model };
        IEnumerable<string> flags = JobOption.Flags.OrderBy(option => Array.IndexOf(last, option.Name))
            .SelectMany(option => option.ToArguments(given));
        return ["skein", "train", spec.Workload!, .. options.WorkloadArguments, .. flags];
    }
}
