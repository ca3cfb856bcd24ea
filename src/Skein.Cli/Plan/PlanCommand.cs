using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Collectives.Rendezvous;
using Skein.Training.Planning;

namespace Skein.Cli.Plan;

/// <summary>
/// Runs <c>skein plan</c>: it measures the model and this machine in processes of this same command, predicts what each way to share the
/// training takes, and ranks them.
/// </summary>
internal static class PlanCommand
{
    public static Command Create() => PlanSyntax.Create(RunAsync);

    private static async Task<int> RunAsync(PlanOptions options)
    {
        if (LauncherEnvironment.HasRank()) return await PlanWorker.RunAsync(options);
        await LibTorchFetch.EnsureThereAsync();
        ModelProfile profile = await Measurements.ProfileAsync(options);
        CollectiveCosts collectives = await Measurements.CollectivesAsync(options, sizeof(float) * profile.ParameterCount);
        int batch = options.Training.BatchSize;
        (IReadOnlyList<ParallelPlan> possible, IReadOnlyList<ImpossiblePlan> impossible) = PlanCandidates.Of(
            profile, options.Workers, batch);
        if (possible.Count == 0)
        {
            throw new InvalidOperationException(
                $"no parallelization plan is possible with {options.Workers} workers: "
                + $"{string.Join("; ", impossible.Select(static entry => $"{entry.Plan.Mesh}: {entry.Reason}"))}");
        }

        IReadOnlyList<PlanPrediction> ranked = Planner.Rank(profile, collectives, possible, batch, options.MemoryBytes);
        PlanPrediction best = ranked[0];
        bool fits = best.MemoryBytes <= options.MemoryBytes;
        PlanCheck? check = fits && options.CheckSteps is { } steps ? await TrialRun.CheckAsync(best, options, steps) : null;
        var report = new PlanReport(
            options.Training.Workload.Name, options.Training.Model, options.Workers, options.MemoryBytes, batch,
            [.. ranked.Select(prediction => PlanReport.Row(prediction, options))],
            options.Verbose
                ? [.. impossible.Select(static entry => new ImpossibleRow(entry.Plan.Mesh.ToString(), (int?)entry.Plan.Zero, entry.Reason))]
                : null,
            check);
        if (options.Json) Console.WriteLine(report.ToJson());
        else report.WriteForPeople(Console.Out, options.Verbose);
        return fits
            ? 0
            : throw new InvalidOperationException(
                $"nothing fits into {ByteSize.Format(options.MemoryBytes)} per worker: the smallest plan, {best.Plan}, needs "
                + $"{ByteSize.Format(best.MemoryBytes)} ({ByteSize.Format(best.MemoryBytes - options.MemoryBytes)} too much); use more "
                + "workers or a smaller --batch-size");
    }
}
