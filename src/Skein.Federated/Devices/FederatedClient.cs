using Microsoft.Extensions.Logging;
using Skein.Federated.Clients;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Devices.Statistics;
using Skein.Training;
using Skein.Training.Data;

namespace Skein.Federated;

/// <summary>
/// A device in federated learning. In each round for which it is selected, it trains the global model on local data and sends back only the
/// change. Not thread-safe.
/// </summary>
/// <remarks>
/// The client retries while the coordinator is unreachable. An undelivered update is kept on disk and survives a restart. If the
/// coordinator begins another training, the client joins it, unless that has another schema or column statistics of its own: the
/// samples must then be prepared again, which <see cref="FollowRunsAsync"/> does.
/// <para>
/// With <c>fedper</c> or <c>ditto</c>, <c>Model</c> holds the personal model until <c>LoadSharedModel</c> is called. Like an edge device,
/// the client writes <c>sent.jsonl</c>, and throws a <c>FederatedException</c> for a job that exceeds <c>FederatedClientOptions.Schema</c>.
/// It does not compare its samples with that schema, and trains on all samples that the program passes.
/// </para>
/// </remarks>
public sealed class FederatedClient : IDisposable
{
    private readonly Dataset<(Tensor Features, Tensor Labels)> data;
    private readonly IReadOnlyList<int> samples;
    private readonly bool hasOwnData;
    private readonly Func<Tensor, Tensor, Tensor> loss;
    private readonly FederatedClientOptions options;
    private readonly ClientModel global;
    private readonly WorkerThreads thread;
    private DeviceClient? device;
    private TorchTrainer? trainer;

    /// <summary>Creates a client, which takes ownership of the model but not of the data.</summary>
    /// <param name="model">
    /// The coordinator's architecture, on the CPU and in float32. Trainable parameters and running statistics are overwritten; frozen
    /// parameters and other buffers must equal the coordinator's. A batch norm layer in evaluation mode stays frozen.
    /// </param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples.</param>
    /// <param name="data">The device's own samples.</param>
    /// <param name="options">The connection settings.</param>
    /// <param name="samples">The indices of its partition of a shared data set, for experiments. Null: it uses all samples.</param>
    /// <exception cref="NotSupportedException">The model has no trainable parameters, or one is not float32 on the CPU.</exception>
    public FederatedClient(
        nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, Dataset<(Tensor Features, Tensor Labels)> data,
        FederatedClientOptions options, IReadOnlyList<int>? samples = null)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(loss);
        ArgumentNullException.ThrowIfNull(data);
        ArgumentNullException.ThrowIfNull(options);
        (Model, this.loss, this.data, this.options, hasOwnData) = (model, loss, data, options, samples is null);
        this.samples = samples ?? [.. Enumerable.Range(0, data.Count)];
        global = new ClientModel(model, loss);
        thread = new WorkerThreads([global]);
    }

    /// <summary>The model. After <see cref="RunAsync"/> it holds the personal model if any, or else the global one.</summary>
    public nn.Module<Tensor, Tensor> Model { get; }

    /// <summary>
    /// Whether <see cref="RunAsync"/> has ended with a personal model: the coordinator uses <see cref="FedPer"/> or <see cref="Ditto"/>,
    /// and this device has trained in a round. That model is kept in the state directory, and never sent.
    /// </summary>
    public bool HasPersonalModel => trainer?.PersonalModel is not null;

    /// <summary>The personal model's result on <see cref="TestData"/>; null without either.</summary>
    public EvaluationReport? PersonalEvaluation { get; private set; }

    /// <summary>Like <see cref="PersonalEvaluation"/>, for the model of <see cref="LoadSharedModel"/>.</summary>
    public EvaluationReport? SharedEvaluation { get; private set; }

    /// <summary>The client's number; null before enrolment.</summary>
    public int? Client => device?.Client;

    /// <inheritdoc cref="DeviceClient.Epsilon"/>
    public double? Epsilon => device?.Epsilon;

    /// <summary>
    /// Held-out data on which the device evaluates each global model. It reports the loss and accuracy, except under secure aggregation
    /// or differential privacy. Null: no evaluation.
    /// </summary>
    public Dataset<(Tensor Features, Tensor Labels)>? TestData { get; init; }

    /// <summary>
    /// Measures the final model, in evaluation mode. The figures are reported with its evaluation on <see cref="TestData"/>, and withheld
    /// like it; the coordinator keeps at most 4,096. Default null.
    /// </summary>
    public Func<nn.Module<Tensor, Tensor>, IReadOnlyDictionary<string, double>>? FinalMetrics { get; init; }

    /// <summary>Creates the optimizer of each round, in place of the one that the coordinator names. Default null.</summary>
    public LocalOptimizer? CreateOptimizer { get => global.CreateOptimizer; init => global.CreateOptimizer = value; }

    /// <summary>The indices into <see cref="TestData"/> to use, for experiments. Null: all.</summary>
    public IReadOnlyList<int>? TestSamples { get; init; }

    /// <summary>The group of each training sample, which DP-SGD samples and clips as a whole; null for none.</summary>
    internal int[]? Groups { get; init; }

    /// <inheritdoc cref="ClientModel.ClipsInBatches"/>
    internal bool ClipsInBatches { init => global.ClipsInBatches = value; }

    /// <summary>Called after each local step with the round and that step's share of it; may be null.</summary>
    internal Action<int, double>? Advanced { get; init; }

    /// <inheritdoc cref="DeviceClient.Spending"/>
    internal Spending? Spending => device?.Spending;

    /// <inheritdoc cref="DeviceClient.Statement"/>
    internal PrivacyStatement? Statement => device?.Statement;

    /// <summary>The rows on which it helps to choose the best round, if it has <see cref="CountHeldOut"/>.</summary>
    internal Dataset<(Tensor Features, Tensor Labels)>? ValidationData { get; init; }

    /// <summary>The loss on <see cref="ValidationData"/>; null for that of the training.</summary>
    internal Func<Tensor, Tensor, Tensor>? ValidationLoss { get; init; }

    /// <summary>The rows of a refit, including the held-out ones; null if the coordinator has announced none.</summary>
    internal Dataset<(Tensor Features, Tensor Labels)>? RefitData { get; init; }

    /// <summary>Implements <see cref="IHeldOutScorer.CountAsync"/> for <see cref="Model"/>; null if the device answers no query.</summary>
    internal Func<HeldOutQuery, long[]>? CountHeldOut { get; init; }

    /// <summary>Implements <see cref="CompactScorer"/> for <see cref="Model"/>; null if the device answers no such query.</summary>
    internal Func<CompactQuery, long[]>? CountCompactly { get; init; }

    /// <summary>Receives the warning that no round has trained a personal model, in place of the logger.</summary>
    internal Action<string>? ReportMissingPersonalModel { get; init; }

    /// <inheritdoc cref="FederatedStrategy.HasPersonalHead"/>
    internal bool HasPersonalHead => trainer is { HasPersonalHead: true };

    /// <inheritdoc cref="DeviceClient.Settings"/>
    internal double[] Settings => device?.Settings ?? [];

    /// <summary>
    /// Prepares a client and runs it. Whenever the coordinator begins a training with another schema or other column statistics, it
    /// disposes that client, and prepares and runs another.
    /// </summary>
    /// <param name="prepare">
    /// Fetches the preprocessing with <see cref="DeviceStatistics.ContributeAsync"/> if the federation has one, and creates a
    /// client with a model and samples for it. The samples stay the caller's; those of an earlier call are no longer in use.
    /// </param>
    /// <param name="cancellationToken">Stops the preparation and the training.</param>
    /// <returns>The client that has finished the latest training, which the caller disposes.</returns>
    /// <exception cref="FederatedException">
    /// As for <see cref="RunAsync"/>, or the coordinator refuses the samples that were just prepared for its training.
    /// </exception>
    public static async Task<FederatedClient> FollowRunsAsync(
        Func<CancellationToken, Task<FederatedClient>> prepare, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(prepare);
        int? refusedRun = null;
        while (true)
        {
            FederatedClient? client = null;
            try
            {
                client = await prepare(cancellationToken).ConfigureAwait(false);
                await client.RunAsync(cancellationToken).ConfigureAwait(false);
                FederatedClient finished = client;
                client = null;
                return finished;
            }
            catch (FederatedException error) when (error.IsNewRun)
            {
                if (client is null) continue;

                // A second refusal by the same training shows that preparing again does not help.
                int? run = client.device?.EnteredRun;
                if (run == refusedRun) throw;
                refusedRun = run;
            }
            finally
            {
                client?.Dispose();
            }
        }
    }

    /// <summary>
    /// Takes part in federated training, training locally whenever selected, until the coordinator's last round has ended.
    /// </summary>
    /// <returns>The number of rounds that accepted its update.</returns>
    /// <exception cref="FederatedException">
    /// The data do not fit the model, the model differs from the coordinator's, another process has joined with this device's identity, or
    /// the coordinator refuses the device or its update or stays unreachable.
    /// </exception>
    public async Task<int> RunAsync(CancellationToken cancellationToken = default)
    {
        await thread.RunAsync(1, (_, _) => CheckData(), cancellationToken).ConfigureAwait(false);
        trainer = new TorchTrainer(global, thread, data, samples)
        {
            Signature = global.Describe(),
            HasOwnData = hasOwnData,
            TestData = TestData,
            TestSamples = TestSamples,
            Groups = Groups,
            Advanced = Advanced,
            FinalMetrics = FinalMetrics is null ? null : () => FinalMetrics(Model),
            ValidationData = ValidationData,
            ValidationLoss = ValidationLoss,
            RefitData = RefitData,
            CountHeldOut = CountHeldOut,
        };
        using var running = new DeviceClient(options with { CheckRowPrivacy = CheckRowPrivacy })
        {
            Scorer = CountHeldOut is null ? null : trainer,
        };
        device = running;
        if (CountCompactly is { } count)
        {
            running.CompactScorer = (parameters, query, stopping) => trainer.CountWithAsync(parameters, () => count(query), stopping);
        }

        int accepted = await running.RunAsync(trainer, cancellationToken).ConfigureAwait(false);
        await LoadPersonalModelAsync(trainer, cancellationToken).ConfigureAwait(false);
        return accepted;
    }

    /// <summary>
    /// Replaces the personal model in <see cref="Model"/> by the final global one. With <see cref="FedPer"/>, its personal layers have
    /// their initial values.
    /// </summary>
    /// <exception cref="InvalidOperationException"><see cref="RunAsync"/> has not finished.</exception>
    public void LoadSharedModel() =>
        global.Write(trainer?.SharedModel ?? throw new InvalidOperationException($"there is no model yet: await {nameof(RunAsync)}"));

    /// <summary>Frees the model.</summary>
    public void Dispose() => thread.Dispose();

    /// <summary>After a refit, gives <see cref="Model"/> the parameters that were scored.</summary>
    internal void RestoreScored() => global.Write(device!.Scored);

    private async Task LoadPersonalModelAsync(TorchTrainer finished, CancellationToken cancellationToken)
    {
        SharedEvaluation = null;
        PersonalEvaluation = null;
        if (finished.PersonalModel is { } personal)
        {
            SharedEvaluation = await finished.TestAsync(finished.SharedModel!, cancellationToken).ConfigureAwait(false);
            PersonalEvaluation = await finished.TestAsync(personal, cancellationToken).ConfigureAwait(false);
            global.Write(personal);
        }
        else if (finished.Personal is not null)
        {
            string warning = "this site has trained in no round, so it has no personal model and gets the shared one"
                + $"{(HasPersonalHead ? ", whose head is untrained" : "")}: ask for a --new-run that waits for it with --clients";
            if (ReportMissingPersonalModel is { } report) report(warning);
            else options.Logger.LogWarning("{Warning}", warning);
        }
    }

    private void CheckRowPrivacy()
    {
        options.CheckRowPrivacy?.Invoke();
        // The rows of a group pass through the loss together.
        if (Groups is not null || global.ClipsInBatches) return;
        try
        {
            RowLossCheck.Run(Model, loss, data);
        }
        catch (NotSupportedException error)
        {
            throw new FederatedException(error.Message, error);
        }
    }

    private void CheckData()
    {
        DataCheck.Run(Model, loss, data, samples, "the training data");
        if (TestData is { } test) DataCheck.Run(Model, loss, test, TestSamples ?? Enumerable.Range(0, test.Count), "the test data");
    }
}
