using Skein.Data.Prediction;

namespace Skein.Jobs;

/// <summary>Writes a <see cref="TrainSummary"/> for a terminal, with only the figures that mean something for its task.</summary>
internal static class SummaryText
{
    /// <summary>Returns the lines, with null for each that does not apply.</summary>
    public static string?[] LinesOf(TrainSummary run) =>
    [
        $"{(run.Workload == run.Model ? "" : $"{run.Workload} ")}{run.Model}, {run.Strategy} on {run.Workers} "
            + $"worker{(run.Workers == 1 ? "" : "s")}: {run.Steps} {run.StepUnit ?? "steps"} in {run.WallSeconds:0.00} s"
            + (run.StepUnit is null ? $", {run.SamplesPerSecond:0} samples/s" : ""),
        // A learner's training loss has a unit of its own, so it cannot be compared with the test loss.
        run.StepUnit is not null ? null : $"train loss {run.TrainLoss:0.0000}, {TestLoss(run)}",
        run.WorkloadMetrics is { } own ? $"test {string.Join(", ", own.Select(static m => $"{m.Key} {m.Value:G6}"))}"
            : run.TestRmse is null ? null
            : $"test RMSE {run.TestRmse:0.0000} (global-mean baseline {run.BaselineRmseGlobalMean:0.0000}, biases only "
                + $"{run.BaselineRmseBiases:0.0000}), recall at 10 {run.RecallAt10:0.0000}",
        run.Perplexity is null ? null
            : $"perplexity {run.Perplexity:0.00} ({run.TestLoss / Math.Log(2):0.000} bits per token); {run.TokensPerSecond:0} tokens/s"
                + (run.ModelFlopsUtilization is { } used ? $", {used:P0} model FLOPs utilization" : ""),
        .. run.Rounds is null ? [] : Federation(run),
        run.Invocations is null ? null
            : $"{run.Invocations} invocations ({run.Retries} retries): {run.FunctionSeconds:0.0} function-seconds{Cost(run.FunctionCost)}; "
                + $"on processes about {run.ProcessSeconds:0.0} process-seconds{Cost(run.ProcessCost)}",
        .. run is { TestMetrics: null } or { BaselineMetrics: null, TestUnit: null } ? [] : Quality(run),
        ComparedClients(run),
        run.TestMetrics is null && run.InitialMetrics?.TryGetValue("loss", out double loss) == true
            ? $"initial model: test loss {loss:0.0000}, perplexity {Math.Exp(loss):0.00}"
            : null,
        run.ValidationMetrics is { } all ? $"validation {string.Join(", ", all.Select(static m => $"{m.Key} {m.Value:0.0000}"))}" : null,
        run.PausedAt is null ? null : $"paused after step {run.Steps}: continue with --resume",
        .. (run.Warnings ?? []).Select(static warning => Notice.WarningPrefix + warning),
        $"results in {run.RunDirectory}",
    ];

    private static string TestLoss(TrainSummary run) => run is { Rounds: not null, TestLoss: double.NaN }
        ? "not tested"
        : $"test loss {run.TestLoss:0.0000}{(run.TestAccuracy is { } right ? $", test accuracy {right:0.0000}" : "")}"
            + (run.TestData == "devices" ? " on the devices' test data" : "");

    private static string?[] Federation(TrainSummary run) =>
    [
        $"{run.Rounds} rounds with {run.ClientsPerRound} of {run.Clients} clients, {run.BytesUp / 1e6:0.0} MB up, "
            + $"{run.BytesDown / 1e6:0.0} MB down" + (run.WorstDecileAccuracy is not { } worst ? ""
                : $"; client accuracy {run.ClientAccuracies!.Average():0.0000} on average, {worst:0.0000} for the worst 10%"),
        run.BytesSavedByLora is not { } saved ? null
            : $"LoRA exchanged {run.TrainableParameters:N0} of {run.ParameterCount:N0} parameters, which saved {saved / 1e6:N1} MB",
        run.Epsilon is { } spent ? $"epsilon {spent:0.####} at delta {run.Delta}, noise multiplier {run.NoiseMultiplier:0.#####}" : null,
    ];

    private static string?[] Quality(TrainSummary run) =>
    [
        CandidateSummary.Format(run.Candidates),
        MetricTable.Format(
            $"{run.TestRows:N0} held-out {run.TestUnit ?? "rows"}", run.TestMetrics!, run.BaselineMetrics, run.TestIntervals,
            run.InitialMetrics, run.Baseline),
        run.Validation?.ForPeople(),
        run.DecisionThreshold is { } least ? $"the positive class is predicted from a probability of {least:G3}" : null,
    ];

    /// <summary>Returns a table of the main metric with a line for each client; null if none was compared.</summary>
    private static string? ComparedClients(TrainSummary run)
    {
        if (run is not { OwnMetrics: { } own, SharedMetrics: { } shared, PooledMetrics: { } pooled, TestMetrics: { } all }) return null;
        string metric = run.TestCharts?.PositiveLabel is not null && all.ContainsKey("auc") ? "auc" : all.Keys.First();
        return string.Join('\n', own
            .Select((one, client) => Notice.Printable(
                $"{client,6}  {Cell(one)}  {Cell(shared[client])}  {Cell(pooled[client])}  {run.ClientNames?[client]}".TrimEnd()))
            .Prepend($"client       alone   federated      pooled  ({metric})"));

        string Cell(IReadOnlyDictionary<string, double> metrics) => $"{MetricTable.Text(metrics.GetValueOrDefault(metric, double.NaN)),10}";
    }

    private static string Cost(double? cost) => cost is null ? "" : $", cost {cost:0.######}";
}
