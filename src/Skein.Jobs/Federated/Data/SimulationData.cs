using Skein.Data.Preprocessing.Plan;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Results;
using Skein.Jobs.Federated.Scoring;
using Skein.Training.Data;

namespace Skein.Jobs.Federated.Data;

/// <summary>The samples of a simulation, their split across clients, and the model that takes them. Owns the samples.</summary>
internal class SimulationData(FederatedTask task) : IDisposable
{
    public string Name => task.Name;

    /// <summary>The indices of each client's training samples.</summary>
    public required IReadOnlyList<IReadOnlyList<int>> Clients { get; init; }

    /// <summary>The indices of the test samples from each client's source; null if they have no sources.</summary>
    public required IReadOnlyList<IReadOnlyList<int>>? TestClients { get; init; }

    public WorkloadData Samples { get; set; } = null!;

    /// <inheritdoc cref="SiteSplit.Validation"/>
    public InMemoryDataset? Validation { get; protected set; }

    /// <summary>Like <see cref="TestClients"/>, for <see cref="Validation"/>.</summary>
    public IReadOnlyList<IReadOnlyList<int>>? ValidationClients { get; init; }

    /// <inheritdoc cref="SiteSplit.TestBlocks"/>
    public byte[]? TestBlocks { get; protected set; }

    /// <summary>The samples of <c>--refit</c>; null without it.</summary>
    public InMemoryDataset? All { get; protected set; }

    /// <summary>Like <see cref="Clients"/>, for <see cref="All"/>.</summary>
    public IReadOnlyList<IReadOnlyList<int>> RefitClients { get; protected set; } = [];

    /// <summary>The groups that the training counts.</summary>
    public RowGroups Groups { get; init; } = RowGroups.None;

    /// <summary>The mean number of a client's samples, or of its groups if there are any.</summary>
    public double UnitsPerClient =>
        Clients.Average(own => Groups.Train is { } groups ? own.DistinctBy(sample => groups[sample]).Count() : own.Count);

    /// <summary>Creates a client's model, which is compared in place of a shared one that lacks its head; otherwise null.</summary>
    public Func<int, nn.Module<Tensor, Tensor>>? CreateModelWithHead { get; set; }

    /// <summary>Scores those models in place of the shared one; null if there are none, or they cannot be pooled.</summary>
    public PersonalScoring? HeadScoring { get; set; }

    /// <summary>Whether the test samples are protected ones, so that only <c>--compare</c> may score them.</summary>
    public virtual bool HasPrivateTestRows => false;

    /// <summary>Whether the user has named separate test data.</summary>
    protected virtual bool HasTestData => false;

    /// <inheritdoc cref="SiteSplit.Leak"/>
    protected virtual SplitLeak? Leak => null;

    /// <summary>All clients' rows together.</summary>
    public SiteRows Rows => new(Samples.Train, Validation, Samples.Test) { TestBlocks = TestBlocks, Groups = Groups };

    /// <summary>The result of <see cref="FederatedTask.Agree"/>.</summary>
    protected ModelDescription? Agreed { get; set; }

    /// <summary>Fits the preprocessing, if it depends on the data. Call it before using <see cref="Samples"/> or the model.</summary>
    public virtual void Prepare(DifferentialPrivacy? privacy, bool secureAggregation)
    {
    }

    /// <summary>Gives every held-out row to one client; returns null for a workload.</summary>
    public virtual HeldOutOwners? AssignHeldOutRows() => null;

    public nn.Module<Tensor, Tensor> CreateModel(long seed) => task.CreateModel(Agreed, seed);

    /// <summary>Returns the content of <c>model.json</c>.</summary>
    public ModelDescription Describe(bool isPrivate) => task.Describe(Agreed, Samples, hasOwnData: false, isPrivate);

    /// <summary>Calibrates and scores the trained model.</summary>
    public FederatedOutcome Score(TrainSummary summary, nn.Module<Tensor, Tensor> model, RoundPrivacy? privacy)
    {
        model.eval();
        using (no_grad()) summary = AddMetrics(summary, model);
        return new(summary, Describe(isPrivate: privacy is not null), model)
        {
            Privacy = privacy,
            HasTestData = HasTestData,
            Leak = Leak,
            TestData = HasPrivateTestRows ? null : Samples.Test,
        };
    }

    /// <summary>Adds the <see cref="ClientComparisons"/> of a user's own data, after <see cref="Score"/>.</summary>
    public virtual Task<TrainSummary> CompareAsync(TrainSummary summary, nn.Module<Tensor, Tensor> model, CancellationToken stopping) =>
        Task.FromResult(summary);

    /// <summary>Adds the metrics that only this kind of data has. The model is in evaluation mode.</summary>
    protected virtual TrainSummary AddMetrics(TrainSummary summary, nn.Module<Tensor, Tensor> model) =>
        task.AddMetrics(summary, model, Samples);

    public void Dispose()
    {
        Samples?.Dispose();
        All?.Dispose();
        Validation?.Dispose();
    }
}
