using System.CommandLine;
using System.Text.Json;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Core.Units;
using Skein.Jobs.Planning;
using Skein.Training.Planning;
using Skein.Workloads.Language;

namespace Skein.Cli.Plan;

/// <summary><c>skein plan</c>: prints the ranking of a <see cref="JobPlanner"/>.</summary>
internal static class PlanCommand
{
    public static Command Create() => PlanSyntax.Create(RunAsync);

    private static async Task<int> RunAsync(PlanOptions options)
    {
        (JobPlanner planner, JobRunner runner, JobSpec spec) = (options.Planner, options.Runner, options.Planner.Spec);
        if (LauncherEnvironment.HasRank())
        {
            await planner.ProfileAsRankAsync();
            return 0;
        }

        MachineReport? machines = planner.PredictsMachines ? await PredictMachinesAsync(options) : null;
        if (!planner.HasStrategies)
        {
            PlanReport only = new(spec.Workload!, spec.Model!, spec.Workers!.Value, options.MemoryBytes, null, [], null, null, machines);
            Write(only with { Command = PlanReport.FormatCommand(planner.Planned, options) }, planner.Planned, options);
            return 0;
        }

        JobPlans plans = await planner.RankAsync(runner, options.MemoryBytes, options.Hosts, options.Link);
        (IReadOnlyList<PlanPrediction> ranked, IReadOnlyList<ImpossiblePlan> impossible) = plans;
        foreach (string note in PlanNotes.List(options, ranked)) Console.Error.WriteLine($"note: {note}");

        PlanPrediction best = ranked[0];
        bool fits = best.MemoryBytes <= options.MemoryBytes;
        PlanCheck? check = fits && options.CheckSteps is { } steps ? await planner.CheckAsync(runner, best, steps) : null;
        var report = new PlanReport(
            spec.Workload!, spec.Model!, spec.Workers!.Value, options.MemoryBytes, spec.BatchSize!.Value,
            [.. ranked.Select(prediction => PlanReport.Row(prediction, options))],
            runner.Verbose
                ? [.. impossible.Select(static entry => new ImpossibleRow(entry.Plan.Mesh.ToString(), (int?)entry.Plan.Zero, entry.Reason))]
                : null,
            check, machines);
        report = report with { TrainingPlan = await planner.CompleteTrainingPlanAsync(), Hosts = options.Hosts };
        report = report with { ModelledGpu = planner.IsOnGpu ? GpuRoofline.Card : null };
        report = report with { Auto = plans.Auto, Steps = planner.Steps, Command = fits ? report.Plans[0].Command : null };
        Write(report, fits ? PlanReport.ApplyPlan(best, options) : null, options);
        if (fits) return 0;

        string shortage = $"nothing fits into {Quantity.FormatBytes(options.MemoryBytes)} per worker: the smallest plan, {best.Plan}, "
            + $"needs {Quantity.FormatBytes(best.MemoryBytes)} ({Quantity.FormatBytes(best.MemoryBytes - options.MemoryBytes)} too much)";
        if (options is not { HasGivenMemory: false, CheckSteps: null })
        {
            throw new InvalidOperationException($"{shortage}; {planner.AdviseSaving(ranked, options.MemoryBytes)}");
        }

        // This machine's memory was only a guess at that of the workers.
        Console.Error.WriteLine($"warning: {shortage}; pass your workers' --memory, or use more of them");
        return 0;
    }

    private static async Task<MachineReport?> PredictMachinesAsync(PlanOptions options)
    {
        NetworkEmulation link = options.Link ?? JobPlanner.UsualLink;
        try
        {
            return new(link.BytesPerSecond, link.Latency.TotalSeconds, await options.Planner.PredictMachinesAsync(options.Runner, link));
        }
        catch (InvalidOperationException error) when (options.Planner.HasStrategies)
        {
            // A network that one worker cannot train may still have a strategy that can.
            Console.Error.WriteLine($"note: the number of machines is not predicted, because {error.Message}");
            return null;
        }
    }

    private static void Write(PlanReport report, JobSpec? best, PlanOptions options)
    {
        if (options.Runner.Json)
        {
            Console.WriteLine(JsonSerializer.Serialize(report, TrainSummary.Json));
            return;
        }

        IEnumerable<string> command = best is null ? [] : PlanReport.DescribeBest(best, options);
        if (report.Plans.Count > 0) report.WriteForPeople(Console.Out, command, options.Runner.Verbose);
        else Console.WriteLine(string.Join('\n', command.Prepend($"--model {report.Model} has only one way to use several workers")));
        report.Machines?.WriteForPeople(Console.Out);
    }
}
