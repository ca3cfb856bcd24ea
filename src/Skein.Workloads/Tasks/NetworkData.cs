using Skein.Training;

namespace Skein.Workloads.Tasks;

/// <summary>The data of a network, which a <see cref="Workload"/> describes to the trainer.</summary>
internal sealed class NetworkData : SampleData
{
    private Workload workload;

    public NetworkData(LearningTask task, TaskOptions options, Workload network)
        : base(task, options)
    {
        DataInspection? inspection = (workload = network).InspectData?.Invoke();
        Report = inspection?.Report ?? [];
        Refine(inspection?.Fitted);
    }

    public override Workload Network => workload;

    public override HeldOutRows HeldOut => Splits!.HeldOut ?? base.HeldOut;

    /// <summary>Copies this rank's first samples of a dataset into memory, for code that needs only an example.</summary>
    public static InMemoryDataset SampleOf(Dataset<(Tensor Features, Tensor Labels)> data, int count)
    {
        using var scope = NewDisposeScope();
        (int first, int owned) = data.Owned;
        (Tensor features, Tensor labels) = data.Gather([.. Enumerable.Range(first, Math.Clamp(owned, 1, count))], CPU);
        return new InMemoryDataset(features, labels);
    }

    public override MemoryNeed? EstimateMemory(MemoryUse use)
    {
        MemoryNeed? ofHost = workload.EstimateHostMemory?.Invoke(use);
        if (workload.EstimateMemory is not { } ofProcess) return ofHost;
        // A job may end before its first checkpoint, so that copy is not certain.
        double certain = ofProcess(use with { SavesCheckpoints = false });
        return new MemoryNeed(certain - MemoryNeed.Libraries - MemoryNeed.Runtime, ofProcess(use) - certain) + ofHost.GetValueOrDefault();
    }

    public override async ValueTask LoadAsync(CancellationToken cancellationToken)
    {
        Accept(await workload.LoadAsync(cancellationToken).ConfigureAwait(false));
        Refine(Splits!.Fitted);
        Splits.PreprocessedBy(workload);
    }

    public override ModelDescription Describe(string model)
    {
        using InMemoryDataset? sample = Splits is null ? null : SampleOf(Splits.Train, 1);
        return ModelDescription.Of(workload, model, sample is null ? null : new(sample, sample));
    }

    public override nn.Module<Tensor, Tensor> CreateModel(string model, Func<EmbeddingSpec, nn.Module<Tensor, Tensor>>? embedding = null) =>
        Options.DefersWeights && workload.Choice(model).CreateDeferred is { } create
            ? Workload.Seeded(Options.Seed, create)
            : workload.CreateModel(model, Options.Seed, embedding);

    private void Refine(Workload? fitted) =>
        workload = workload.Settings.Count > fitted?.Settings.Count ? fitted with { Settings = workload.Settings } : fitted ?? workload;
}
