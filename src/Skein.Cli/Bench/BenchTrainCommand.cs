using System.CommandLine;
using System.CommandLine.Parsing;
using Skein.Cli.Train;
using Skein.Core.Units;
using Skein.Hosting.Launching;
using Skein.Jobs.Benchmark;

namespace Skein.Cli.Bench;

/// <summary><c>skein bench train</c>: runs a <see cref="TrainingBenchmark"/>, and prints its report.</summary>
internal static class BenchTrainCommand
{
    private static readonly Option<string> Device = NewOption.WithDefault(
        "--device", "D", "Device to train on: cpu, or cuda with mixed precision and NCCL where available", "cpu");

    private static readonly Option<int?> Workers = NewOption.Number<int?>(
        "--workers", "N", "Number of data-parallel workers; with cuda, one for each GPU [default: 1]");

    public static Command Create() => NewCommand.Of(
        "train", "Measure and check this machine with the default Llama, image classifier and U-Net, in a few minutes",
        [Device, Workers], RunAsync);

    internal static IEnumerable<string> Describe(BenchmarkReport report)
    {
        BenchmarkMachine machine = report.Machine;
        yield return $"Skein {machine.Skein}, LibTorch {machine.Libtorch}, {machine.Runtime}, {machine.System}";
        yield return $"cpu: {machine.Processor}, {Plural.Count(machine.Cores, "core")}, {Quantity.FormatBytes(machine.MemoryBytes)}";
        foreach ((int index, string gpu) in machine.Gpus.Index()) yield return $"cuda:{index}: {gpu}";
        string nccl = machine.Nccl is null ? "" : $" --backend {report.Backend} ({machine.Nccl})";
        yield return $"options: --device {report.Device} --workers {report.Workers} --precision {report.Precision}{nccl}";
        if (report.WhyNotNccl is { } reason) yield return $"NCCL is not used: {reason}";
        if (report.Jobs.Count == 0) yield break;

        yield return $"size: {report.Size}";
        yield return "";
        string[] titles = ["job", "parameters", "batch", "samples/s", "FLOPs utilization", "data wait", "peak memory", "losses vs CPU"];
        foreach (string line in Printing.Columns([titles, .. report.Jobs.Select(ListCells)])) yield return line;
    }

    private static async Task<int> RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        RefuseCollectiveOptions(parsed);
        using var interruption = new Interruption(cancellationToken: cancellationToken);
        try
        {
            BenchmarkReport report = await TrainingBenchmark.RunAsync(
                TrainCommand.CreateRunner(parsed), parsed.GetRequiredValue(Device), parsed.GetValue(Workers) ?? 1,
                parsed.GetValue(CommonOptions.Seed), interruption.Token);
            parsed.Print(report, Describe(report));
            foreach (string error in report.Errors) Messages.Report(error);
            return report.Ok ? ExitCodes.Done : ExitCodes.Failed;
        }
        catch (Exception error) when (error is not OperationCanceledException)
        {
            // The usual handler would print paths.
            Messages.Report(Redaction.Apply(Messages.Describe(error)));
            if (parsed.GetValue(CommonOptions.Verbose)) Console.Error.WriteLine(Redaction.Apply(error.ToString()));
            return error is UsageException ? ExitCodes.BadUsage : ExitCodes.Failed;
        }
    }

    // The parser accepts those of skein bench before the word "train".
    private static void RefuseCollectiveOptions(ParseResult parsed)
    {
        Command bench = ((CommandResult)parsed.CommandResult.Parent!).Command;
        string? given = bench.Options.FirstOrDefault(parsed.IsWritten)?.Name ?? parsed.GetValue(BenchOptions.CollectiveSyntax);
        if (given is not null) throw new UsageException($"'{given}' does not apply to skein bench train; see skein bench train --help");
    }

    private static string[] ListCells(JobFigures job) =>
    [
        job.Name,
        $"{job.ParameterCount:N0}",
        $"{job.BatchSize} of {job.Sample}",
        $"{job.SamplesPerSecond:N1}",
        $"{job.ModelFlopsUtilization:0.0%} of {job.PeakFlops / 1e9:N0} GFLOP/s",
        $"{job.DataWaitShare:0.0%}",
        job.PeakMemoryBytes is { } bytes ? Quantity.FormatBytes(bytes) : "unknown",
        $"{(job.LossCheck.Ok ? "ok" : "failed")} ({job.LossCheck.Difference:0.###%})",
    ];
}
