using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Settings;
using Skein.Jobs.Workers;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary><c>skein federated partition</c>: shows how many samples of each class every client has.</summary>
internal static class PartitionCommand
{
    private static readonly Option<string?> Plot = NewOption.Text("--plot", "FILE", "Also plot the partition to this file (.svg or .png)");

    public static Command Create() => NewCommand.Of(
        "partition", "Show each client's number of samples per label",
        [FederatedSyntax.WorkloadName, JobFlags.Get("--clients"), JobFlags.Federated("--partition"), Plot], RunAsync);

    private static async Task<int> RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        NoticeLog.Begin();
        JobSpec spec = FederatedSyntax.Read(parsed);
        Workload workload = WorkloadChoice.Find(spec.Workload ?? WorkloadChoice.Default);
        long seed = spec.Seed ?? 0;
        ClientSplit split = Usage.Of(() => ClientSplit.Of(workload, spec.Partition ?? "iid", spec.Clients, seed));
        string? plot = parsed.GetValue(Plot) is { } path ? Observability.Picture.Checked(Plot.Name, path) : null;
        await LibTorchFetch.EnsureLoadedAsync();
        await ExternalFiles.FetchAsync(workload, cancellationToken);
        using WorkloadData data = await workload.LoadDataAsync(cancellationToken);
        IReadOnlyList<IReadOnlyList<int>> clients = split.Divide(data);
        int[][] histograms = ClientSplit.CountLabels(data, clients)
            ?? throw new UsageException(
                $"the labels of {workload.Name} are not classes and cannot be counted: choose another workload");
        if (plot is not null) LabelPlot.Save(plot, $"{workload.Name}, {split.Partition}", histograms);
        string header = $"client  samples  {Cells(Enumerable.Range(0, histograms[0].Length))}";
        return parsed.PrintWithNotices(
            new PartitionResult(workload.Name, split.Partition, clients.Count, seed, histograms),
            [header, .. histograms.Select(static (counts, client) => $"{client,6}  {counts.Sum(),7}  {Cells(counts)}")]);

        static string Cells(IEnumerable<int> values) => string.Join(' ', values.Select(static value => $"{value,5}"));
    }
}
