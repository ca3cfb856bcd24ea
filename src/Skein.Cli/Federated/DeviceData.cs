using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Federated;

/// <summary>The data that a device learns from, and those that it is measured on. Owns both.</summary>
/// <param name="Train">What it has, and others' samples too in an experiment.</param>
/// <param name="Samples">Which of them are its own.</param>
/// <param name="Test">What it does not train on; null for nothing.</param>
/// <param name="TestSamples">Which of these are like its own; null for all.</param>
internal sealed record DeviceData(
    InMemoryDataset Train, IReadOnlyList<int> Samples, InMemoryDataset? Test, IReadOnlyList<int>? TestSamples) : IDisposable
{
    /// <summary>Reads a device's own data: <c>train.csv</c>, and <c>test.csv</c> if there is one.</summary>
    /// <exception cref="UsageException">There are none, or the model does not take them.</exception>
    public static DeviceData Read(string folder, Workload workload, string model)
    {
        string train = Path.Combine(folder, "train.csv"), test = Path.Combine(folder, "test.csv");
        if (!File.Exists(train)) throw new UsageException($"{folder} has no train.csv: see docs/how-to/deploy-federation.md");
        using nn.Module<Tensor, Tensor> probe = workload.CreateModel(model, seed: 0);
        probe.eval();
        InMemoryDataset own = SampleFile.Read(train, workload, probe);
        if (File.Exists(test)) SampleFile.CheckSameColumns(test, train);
        InMemoryDataset? tested = File.Exists(test) ? SampleFile.Read(test, workload, probe) : null;
        return new DeviceData(own, [.. Enumerable.Range(0, own.Count)], tested, null);
    }

    /// <summary>Returns a client's part of a workload's data; tested is with as many of each label as it has, or from where it
    /// is.</summary>
    /// <exception cref="UsageException">There is no such part.</exception>
    public static DeviceData PartOf(WorkloadData data, ClientData division, int client)
    {
        IReadOnlyList<IReadOnlyList<int>> parts = division.Divide(data);
        if (parts.Count != division.Clients)
        {
            throw new UsageException(
                $"--partition assumes {division.Clients} clients, but the data has {parts.Count} partitions: use I/{parts.Count}");
        }

        IReadOnlyList<int> own = parts[client];
        return new DeviceData(data.Train, own, data.Test, division.DivideTest(data)?[client] ?? Like(own, data));
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        Train.Dispose();
        Test?.Dispose();
    }

    private static int[]? Like(IReadOnlyList<int> own, WorkloadData data)
    {
        if (data.Train.Labels.dtype != ScalarType.Int64 || data.Train.Labels.dim() != 1) return null;
        long[] labels = data.Train.Labels.data<long>().ToArray();
        ILookup<long, int> tested = data.Test.Labels.data<long>().ToArray().Index()
            .ToLookup(static one => one.Item, static one => one.Index);
        return
        [
            .. own.GroupBy(sample => labels[sample]).Where(one => tested.Contains(one.Key)).SelectMany(one =>
            {
                int[] same = [.. tested[one.Key]];
                return one.Select((_, place) => same[place % same.Length]);
            }),
        ];
    }
}
