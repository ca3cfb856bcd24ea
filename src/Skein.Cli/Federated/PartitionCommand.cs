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
        var command = new Command("partition", "Show each client's number of samples per label");
        foreach (Option option in ClientData.Options) command.Add(option);
        command.Add(Plot);
        command.SetAction(
            static parsed => (Data: ClientData.Read(parsed), Json: parsed.GetValue(CommonOptions.Json), File: ReadPlot(parsed)),
            static (asked, cancellationToken) => RunAsync(asked.Data, asked.Json, asked.File, cancellationToken));
        return command;
    }

    private static string? ReadPlot(ParseResult parsed)
    {
        string? file = parsed.GetValue(Plot);
        return file is null || LabelPlot.Formats.Contains(Path.GetExtension(file))
            ? file
            : throw new UsageException($"{Plot.Name} is {file}: the file name must end in {string.Join(" or ", LabelPlot.Formats)}");
    }

    private static async Task<int> RunAsync(ClientData asked, bool json, string? plot, CancellationToken cancellationToken)
    {
        await LibTorchFetch.EnsureLoadedAsync();
        await ExternalFiles.FetchAsync(asked.Workload, cancellationToken);
        using WorkloadData data = await asked.Workload.LoadDataAsync(cancellationToken);
        IReadOnlyList<IReadOnlyList<int>> clients = asked.Divide(data);
        int[][] histograms = ClientData.CountLabels(data, clients)
            ?? throw new UsageException(
                $"the labels of {asked.Workload.Name} are not classes and cannot be counted: choose another workload");
        if (plot is not null) LabelPlot.Save(plot, $"{asked.Workload.Name}, {asked.Partition}", histograms);
        if (json)
        {
            var result = new
            {
                Workload = asked.Workload.Name,
                Partition = asked.Partition,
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
}
