using System.Security.Cryptography;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Tasks;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Neighbours;

/// <summary>Lists what a job would train on: one line for each row or group that DP-SGD clips, with its client and its tensors.</summary>
/// <remarks>The first list fixes the preprocessing, whose noisy statistics have their own account.</remarks>
internal sealed class TrainedUnits(JobFederation federation)
{
    private ModelDescription? agreed;

    /// <summary>Whether the site has no test data, and so holds some of its samples out.</summary>
    public bool HoldsOut { get; set; }

    /// <summary>Returns the number of units that only one of two lists has. A changed unit counts twice.</summary>
    public static int CountDifferences(string[] one, string[] other) =>
        one.Union(other).Sum(unit => Math.Abs(one.Count(unit.Equals) - other.Count(unit.Equals)));

    /// <summary>Returns the units of the simulation, and those of one real site with the same files.</summary>
    public string[][] List(SimulationJob job) => [ListSimulated(job), ListAtSite(job)];

    public string[] ListAtSite(SimulationJob job)
    {
        DeviceJob site = federation.Device("site", job.Data!) with { TableOptions = job.TableOptions };
        site = site with { HoldsOut = !job.Compare, Compare = job.Compare };
        var task = SchemaFederation.Of(job);
        var split = SiteSplit.Read(site, task, new(job.Data!, HoldsOut ? null : job.TestData));
        split = HashedTestRows.Divide(site, task, split) ?? split;
        using InMemoryDataset rows = split.Train.Encode(agreed!);
        return Describe(rows, [[.. Enumerable.Range(0, rows.Count)]], RowGroups.Of(split).Train);
    }

    private string[] ListSimulated(SimulationJob job)
    {
        job.Validate();
        var task = SchemaFederation.Of(job);
        ClientSplit split = task.SplitOf(job);
        using var data = OwnSimulationData.Read(job, task, split);
        data.Prepare(privacy: null, secureAggregation: false);
        agreed ??= data.Describe(isPrivate: true);
        using InMemoryDataset rows = SiteSplit.Read(job, task, split.Column).Train.Encode(agreed);
        Assert.Equal(Enumerable.Range(0, rows.Count), data.Clients.SelectMany(static own => own).Order());
        return Describe(rows, data.Clients, data.Groups.Train);
    }

    private static string[] Describe(InMemoryDataset rows, IReadOnlyList<IReadOnlyList<int>> clients, int[]? groups) =>
    [
        .. from client in clients.Index()
           from unit in client.Item.GroupBy(row => groups?[row] ?? row)
           select $"{client.Index} of {clients.Count}: {Hash(rows, [.. unit])}",
    ];

    private static string Hash(InMemoryDataset rows, long[] unit)
    {
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = rows.Gather(unit, CPU);
        return Convert.ToHexString(SHA256.HashData([.. features.contiguous().bytes, .. labels.contiguous().bytes]));
    }
}
