using Skein.Federated.Privacy;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>The samples of a simulation, their split across clients, and the model that takes them. Owns the samples.</summary>
internal abstract class SimulationData : IDisposable
{
    public abstract string Name { get; }

    /// <summary>The indices of each client's training samples.</summary>
    public required IReadOnlyList<IReadOnlyList<int>> Clients { get; init; }

    /// <summary>The indices of the test samples from each client's source; null if they have no sources.</summary>
    public required IReadOnlyList<IReadOnlyList<int>>? TestClients { get; init; }

    public abstract WorkloadData Samples { get; }

    /// <exception cref="UsageException">The data cannot be split as asked.</exception>
    public static async Task<SimulationData> LoadAsync(WorkloadTask task, ClientSplit split, CancellationToken cancellationToken)
    {
        WorkloadData samples = await task.LoadDataAsync(cancellationToken);
        return new OfWorkload(task, samples) { Clients = split.Divide(samples), TestClients = split.DivideTest(samples) };
    }

    /// <summary>Fits the preprocessing, if it depends on the data. Call it before using <see cref="Samples"/> or the model.</summary>
    public virtual void Prepare(DifferentialPrivacy? privacy, bool secureAggregation)
    {
    }

    public abstract nn.Module<Tensor, Tensor> CreateModel(long seed);

    /// <summary>Returns the content of <c>model.json</c>.</summary>
    public abstract ModelDescription Describe(bool isPrivate);

    /// <summary>Adds the metrics that only this kind of data has. The model is in evaluation mode.</summary>
    public abstract TrainSummary AddMetrics(TrainSummary summary, nn.Module<Tensor, Tensor> model);

    public abstract void Dispose();

    private sealed class OfWorkload(WorkloadTask task, WorkloadData samples) : SimulationData
    {
        public override string Name => task.Name;

        public override WorkloadData Samples => samples;

        public override nn.Module<Tensor, Tensor> CreateModel(long seed) => task.CreateModel(seed);

        public override ModelDescription Describe(bool isPrivate) => task.Describe(samples, hasOwnData: false, isPrivate);

        public override TrainSummary AddMetrics(TrainSummary summary, nn.Module<Tensor, Tensor> model) =>
            task.AddMetrics(summary, model, samples);

        public override void Dispose() => samples.Dispose();
    }
}
