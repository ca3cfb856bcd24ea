using System.CommandLine;
using Skein.Cli.Train;
using Skein.Federated;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Federated;

/// <summary>The data that the clients have: a workload's, and how they are divided.</summary>
/// <param name="Workload">What is divided.</param>
/// <param name="Clients">Among how many; 0 where only the data know.</param>
/// <param name="Partition">How.</param>
/// <param name="Seed">Decides who gets which.</param>
internal sealed record ClientData(Workload Workload, int Clients, string Partition, long Seed)
{
    public static readonly Option<string> WorkloadName = NewOption.WithDefault(
        "--workload", "W", $"Workload to train: {string.Join(", ", Workload.All.Select(static workload => workload.Name))}", "digits");

    public static readonly Option<int> Count = NewOption.WithDefault("--clients", "N", "Number of clients", 10);

    private const string Natural = "natural", Drawn = "drawn:";

    private static readonly Option<string> Kind = NewOption.WithDefault(
        "--partition", "P",
        "How data is split across clients: iid, dirichlet:ALPHA or shards:K (label skew), quantity:ALPHA (size skew), natural (by data "
        + "source), or drawn:K (K random samples each, which allows more clients than samples)",
        "iid");

    public static IReadOnlyList<Option> Options { get; } = [WorkloadName, Count, Kind];

    /// <exception cref="UsageException">Something is unknown; lists the choices.</exception>
    public static ClientData Read(ParseResult parsed)
    {
        Workload workload = TrainSyntax.ReadModel(parsed.GetRequiredValue(WorkloadName), null).Workload;
        string partition = parsed.GetRequiredValue(Kind);
        int clients = Usage.AtLeast(parsed, Count, 1);
        Check(workload, partition);
        if (partition == Natural)
        {
            if (parsed.IsWritten(Count))
            {
                throw new UsageException($"--partition natural takes the number of clients from the data: omit {Count.Name}");
            }

            clients = 0;
        }

        return new ClientData(workload, clients, partition, Usage.AtLeast(CommonOptions.Seed.Name, parsed.GetValue(CommonOptions.Seed), 0));
    }

    /// <summary>Returns the samples of each client.</summary>
    /// <exception cref="UsageException">There are too few for so many clients, or their labels are no classes.</exception>
    public IReadOnlyList<IReadOnlyList<int>> Divide(WorkloadData data)
    {
        if (Partition == Natural) return [.. NaturalClients(data).Select(static client => client.Train)];
        if (SamplesDrawn(Partition) is { } samples) return new DrawnClients(data.Train.Count, Clients, samples, Seed);
        try
        {
            return Usage.Of(() => (DataPartition.Parse(Partition) ?? new EvenPartition()).Divide(data.Train, Clients, Seed));
        }
        catch (InvalidOperationException error)
        {
            throw new UsageException(error.Message);
        }
    }

    /// <summary>Returns how many samples of each label every client has; null where labels are no classes.</summary>
    public static int[][]? CountLabels(WorkloadData data, IReadOnlyList<IReadOnlyList<int>> clients)
    {
        if (data.Train.Labels is not { dtype: ScalarType.Int64 } labels || labels.dim() != 1) return null;
        long[] classOf = labels.data<long>().ToArray();
        int classes = (int)classOf.Max() + 1;
        return [.. clients.Select(Count)];

        int[] Count(IReadOnlyList<int> samples)
        {
            var histogram = new int[classes];
            foreach (int sample in samples) histogram[classOf[sample]]++;
            return histogram;
        }
    }

    /// <summary>Returns the test samples that come from where each client's do; null where that is nowhere in particular.</summary>
    public IReadOnlyList<IReadOnlyList<int>>? DivideTest(WorkloadData data) =>
        Partition == Natural ? [.. NaturalClients(data).Select(static client => client.Test)] : null;

    // Who has nothing to learn from takes no part.
    private IEnumerable<(IReadOnlyList<int> Train, IReadOnlyList<int> Test)> NaturalClients(WorkloadData data) =>
        Workload.NaturalClients!(data.Train).Zip(Workload.NaturalClients(data.Test)).Where(static client => client.First.Count > 0);

    /// <exception cref="UsageException">The workload cannot be divided so; lists the choices.</exception>
    public static void Check(Workload workload, string partition)
    {
        if (partition == Natural)
        {
            if (workload.NaturalClients is not null) return;
            IEnumerable<Workload> divided = Workload.All.Where(static one => one.NaturalClients is not null);
            throw new UsageException(
                $"the data of {workload.Name} have a single source, so the {Natural} partition is not available; it works for "
                + string.Join(", ", divided.Select(static one => one.Name)));
        }

        try
        {
            if (SamplesDrawn(partition) is null) DataPartition.Parse(partition);
        }
        catch (FormatException error)
        {
            throw new UsageException($"{error.Message}; federated runs also accept natural, or drawn:K with K a positive integer");
        }
    }

    private static int? SamplesDrawn(string partition) =>
        partition.StartsWith(Drawn, StringComparison.Ordinal)
        && Numbers.TryParse(partition.AsSpan(Drawn.Length), out int samples) && samples > 0
            ? samples
            : null;
}
