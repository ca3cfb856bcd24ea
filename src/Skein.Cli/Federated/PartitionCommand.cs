using System.CommandLine;
using System.Text.Json;
using Skein.Cli.LibTorch;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated partition</c>: shows how many samples of each class every client has.</summary>
internal static class PartitionCommand
{
    private static readonly Option<string?> Plot = NewOption.Text(
        "--plot", "FILE", $"Also plot the partition to this file ({string.Join(" or ", LabelPlot.Formats)})");

    public static Command Create()
    {
        var command = new Command("partition", "Show each client's number of samples per label")
        {
            FederatedSyntax.WorkloadName, JobFlags.Get("--clients"), JobFlags.Federated("--partition"), Plot,
        };
        command.SetAction(Read, RunAsync);
        return command;
    }

    private static Asked Read(ParseResult parsed)
    {
        JobSpec spec = FederatedSyntax.Read(parsed);
        Workload workload = WorkloadChoice.Find(spec.Workload ?? WorkloadChoice.Default);
        long seed = spec.Seed ?? 0;
        var split = ClientSplit.Of(workload, spec.Partition ?? "iid", spec.Clients, seed);
        return new Asked(workload, split, seed, parsed.GetValue(CommonOptions.Json), ReadPlot(parsed));
    }

    private static string? ReadPlot(ParseResult parsed)
    {
        string? file = parsed.GetValue(Plot);
        return file is null || LabelPlot.Formats.Contains(Path.GetExtension(file))
            ? file
            : throw new UsageException($"{Plot.Name} is {file}: the file name must end in {string.Join(" or ", LabelPlot.Formats)}");
    }

    private static async Task<int> RunAsync(Asked asked, CancellationToken cancellationToken)
    {
        await LibTorchFetch.EnsureLoadedAsync();
        await ExternalFiles.FetchAsync(asked.Workload, cancellationToken);
        using WorkloadData data = await asked.Workload.LoadDataAsync(cancellationToken);
        IReadOnlyList<IReadOnlyList<int>> clients = asked.Split.Divide(data);
        int[][] histograms = ClientSplit.CountLabels(data, clients)
            ?? throw new UsageException(
                $"the labels of {asked.Workload.Name} are not classes and cannot be counted: choose another workload");
        if (asked.Plot is { } plot) LabelPlot.Save(plot, $"{asked.Workload.Name}, {asked.Split.Partition}", histograms);
        if (asked.Json)
        {
            var result = new
            {
                Workload = asked.Workload.Name,
                asked.Split.Partition,
                Clients = clients.Count,
                asked.Seed,
                Histograms = histograms,
            };
            Console.WriteLine(JsonSerializer.Serialize(result, TrainSummary.Json));
            return 0;
        }

        IEnumerable<string> labels = Enumerable.Range(0, histograms[0].Length).Select(static label => $"{label,5}");
        Console.WriteLine($"client  samples  {string.Join(' ', labels)}");
        foreach ((int client, int[] histogram) in histograms.Index())
        {
            Console.WriteLine($"{client,6}  {histogram.Sum(),7}  {string.Join(' ', histogram.Select(static count => $"{count,5}"))}");
        }

        return 0;
    }

    private sealed record Asked(Workload Workload, ClientSplit Split, long Seed, bool Json, string? Plot);
}
