using Skein.Federated.Clients;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Scoring;
using Skein.Training;
using Skein.Training.Data;

namespace Skein.Federated.Devices;

/// <summary>Trains a device's TorchSharp model on a worker thread. It owns none of its arguments.</summary>
internal sealed class TorchTrainer(
    ClientModel global, WorkerThreads thread, Dataset<(Tensor Features, Tensor Labels)> data, IReadOnlyList<int> samples)
    : IPersonalTrainer, IHeldOutScorer
{
    public required ModelSignature Signature { get; init; }

    public required bool HasOwnData { get; init; }

    public required Dataset<(Tensor Features, Tensor Labels)>? TestData { get; init; }

    public required IReadOnlyList<int>? TestSamples { get; init; }

    /// <inheritdoc cref="FederatedClient.Groups"/>
    public int[]? Groups { get; init; }

    /// <inheritdoc cref="FederatedClient.Advanced"/>
    public Action<int, double>? Advanced { get; init; }

    public Func<IReadOnlyDictionary<string, double>>? FinalMetrics { get; init; }

    public Dataset<(Tensor Features, Tensor Labels)>? ValidationData { get; init; }

    /// <inheritdoc cref="FederatedClient.ValidationLoss"/>
    public Func<Tensor, Tensor, Tensor>? ValidationLoss { get; init; }

    public Func<HeldOutQuery, long[]>? CountHeldOut { get; init; }

    public Dataset<(Tensor Features, Tensor Labels)>? RefitData { get; init; }

    public PersonalState? Personal { get; set; }

    /// <summary>The final global model, with the initial values of any personal layers; null until the training has ended.</summary>
    public float[]? SharedModel { get; private set; }

    /// <summary>The final personal model; null if no round has trained one.</summary>
    public float[]? PersonalModel { get; private set; }

    public bool HasPersonalHead => InitialHead.Length > 0;

    public int Length => global.Length - InitialHead.Length;

    public OptimizerSupport Optimizers => global.CreateOptimizer is null ? OptimizerSupport.Named : OptimizerSupport.Custom;

    bool ILocalTrainer.HasMuon => true;

    private float[] InitialHead => Personal?.InitialHead ?? [];

    public Task<(ClientUpdate Update, double Loss)> TrainAsync(LocalRound round, CancellationToken cancellationToken) => RunAsync(
        model =>
        {
            float[] shared = AppendInitialHead(round.Parameters);
            double loss = 0;
            ClientUpdate update = TrainRound(round, shared, Train);
            return (update with { Change = update.Change.ToArray() }, loss);

            ClientUpdate Train(float[] begin, FederatedStrategy strategy)
            {
                (ClientUpdate trained, double losses, long seen) = round.PrivateSteps is { } steps
                    ? model.TrainPrivately(
                        round.Client, begin, shared, data, samples, Groups, round.Plan, strategy, steps, round.ExpectedBatch,
                        random: null, cancellationToken)
                    : model.Train(
                        round.Client, begin, shared, data, samples, round.Plan, strategy,
                        LocalRound.OrderOf(round.Seed, round.Round, round.Client), cancellationToken);
                loss = losses / Math.Max(1, seen);
                return trained;
            }
        },
        cancellationToken);

    public Task<LocalEvaluation?> EvaluateAsync(float[] parameters, CancellationToken cancellationToken) => RunAsync(
        model =>
        {
            if (Test(model, AppendPersonalHead(parameters)) is not { } report) return null;
            return new LocalEvaluation(report.Loss, report.Accuracy, report.Samples)
            {
                Metrics = SharedModel is null ? null : FinalMetrics?.Invoke(),
            };
        },
        cancellationToken);

    /// <summary>Evaluates a complete model for the device's owner; returns null without test data.</summary>
    public Task<EvaluationReport?> TestAsync(float[] vector, CancellationToken cancellationToken) =>
        RunAsync(model => Test(model, vector), cancellationToken);

    public Task<(double Loss, long Rows)> ValidateAsync(float[] parameters, CancellationToken cancellationToken) => RunAsync(
        model =>
        {
            if (ValidationData is not { Count: > 0 } rows) return (0.0, 0L);
            long[] all = [.. Enumerable.Range(0, rows.Count).Select(static row => (long)row)];
            return (model.Measure(AppendPersonalHead(parameters), rows, all, otherLoss: ValidationLoss).Loss, all.LongLength);
        },
        cancellationToken);

    public Task<long[]> CountAsync(float[] parameters, HeldOutQuery query, CancellationToken cancellationToken) =>
        CountWithAsync(parameters, () => CountHeldOut!(query), cancellationToken);

    /// <summary>Gives the model these parameters, and computes sums on its thread.</summary>
    public Task<long[]> CountWithAsync(float[] parameters, Func<long[]> count, CancellationToken cancellationToken) => RunAsync(
        model =>
        {
            model.Write(AppendPersonalHead(parameters));
            return count();
        },
        cancellationToken);

    public Task<long[]> MeasureStatisticsAsync(float[] parameters, CancellationToken cancellationToken) =>
        RunAsync(model => model.MeasureStatistics(parameters, data, samples, cancellationToken), cancellationToken);

    public void BeginRefit()
    {
        if (RefitData is null) return;
        data = RefitData;
        samples = [.. Enumerable.Range(0, data.Count)];
    }

    public void Finish(float[] parameters)
    {
        SharedModel = AppendInitialHead(parameters);
        PersonalModel = Personal?.Read() is { } personal ? PersonalTraining.Combine(SharedModel, personal) : null;
        global.Write(SharedModel);
    }

    private float[] AppendInitialHead(float[] shared) => HasPersonalHead ? [.. shared, .. InitialHead] : shared;

    private float[] AppendPersonalHead(float[] shared) => HasPersonalHead ? [.. shared, .. Personal!.Read() ?? InitialHead] : shared;

    private ClientUpdate TrainRound(LocalRound round, float[] shared, PersonalTraining.Training train)
    {
        var strategy = new GivenTerm(round.Term);
        PersonalTraining? training = Personal is null ? null : new(InitialHead.Length, global.Statistics.Length, Personal.Terms.Proximity);
        global.Advanced = share => Advanced?.Invoke(round.Round, share / (training?.Trainings ?? 1));
        if (training is null) return train(shared, strategy);
        (ClientUpdate update, float[] personal) = training.Train(shared, Personal!.Read(round), strategy, train);
        Personal.Write(round, personal);
        return update;
    }

    private EvaluationReport? Test(ClientModel model, float[] vector)
    {
        if (TestData is null) return null;
        IEnumerable<int> tested = TestSamples ?? Enumerable.Range(0, TestData.Count);
        Measurement sum = model.Measure(vector, TestData, [.. tested.Select(static sample => (long)sample)]);
        return sum.Samples == 0 ? null : new(sum.Loss / sum.Samples, sum.Accuracy, sum.Samples);
    }

    private async Task<T> RunAsync<T>(Func<ClientModel, T> body, CancellationToken cancellationToken)
    {
        T result = default!;
        await thread.RunAsync(1, (model, _) => result = body(model), cancellationToken).ConfigureAwait(false);
        return result;
    }

    /// <summary>Stands in for the coordinator's strategy.</summary>
    private sealed class GivenTerm(GradientTerm? term) : FedAvg
    {
        internal override GradientTerm? TermOf(int client) => term;
    }
}
