using System.Runtime.InteropServices;
using Grpc.Core;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Privacy;
using Skein.Training.Compression;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Federated;

/// <summary>
/// A device in federated learning. In each round for which it is selected, it trains the global model on local data and sends back only the
/// change. Not thread-safe.
/// </summary>
/// <remarks>
/// The client retries while the coordinator is unreachable. An undelivered update is kept on disk and survives a restart.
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

    /// <summary>Creates a client, which takes ownership of the model but not of the data.</summary>
    /// <param name="model">
    /// The coordinator's architecture, on the CPU and in float32. Trainable parameters are overwritten; frozen parameters and buffers must
    /// equal the coordinator's.
    /// </param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples.</param>
    /// <param name="data">The device's own samples.</param>
    /// <param name="options">The connection settings.</param>
    /// <param name="samples">The indices of its partition of a shared data set, for experiments. Null: it uses all samples.</param>
    /// <exception cref="NotSupportedException">
    /// The model has a layer that clients cannot train, such as batch normalization that updates its statistics.
    /// </exception>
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
        global.CheckLayers();
        thread = new WorkerThreads([global]);
    }

    /// <summary>The model. After <see cref="RunAsync"/> it holds the final global parameters.</summary>
    public nn.Module<Tensor, Tensor> Model { get; }

    /// <summary>The client's number; null before enrolment.</summary>
    public int? Client { get; private set; }

    /// <summary>
    /// The privacy budget ε that this device has spent, as tracked on the device; null unless <see cref="DevicePolicy.MaximumEpsilon"/>
    /// is set.
    /// </summary>
    public double? Epsilon { get; private set; }

    /// <summary>
    /// Held-out data on which the device evaluates each global model. It reports the loss and accuracy, except under secure aggregation
    /// or differential privacy. Null: no evaluation.
    /// </summary>
    public Dataset<(Tensor Features, Tensor Labels)>? TestData { get; init; }

    /// <summary>Creates the optimizer of each round, in place of the one that the coordinator names. Default null.</summary>
    public LocalOptimizer? CreateOptimizer { get => global.CreateOptimizer; init => global.CreateOptimizer = value; }

    /// <summary>The indices into <see cref="TestData"/> to use, for experiments. Null: all.</summary>
    public IReadOnlyList<int>? TestSamples { get; init; }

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
        using var state = new DeviceState(options.StateDirectory);
        var policy = new PolicyGuard(options, state);
        Epsilon = policy.Epsilon;
        using var coordinator = new CoordinatorConnection(options, state);
        await coordinator.EnrolAsync(cancellationToken).ConfigureAwait(false);
        Client = state.Identity.Client;
        await coordinator.JoinAsync(new ModelSignature(Model), hasOwnData, cancellationToken).ConfigureAwait(false);
        try
        {
            return await RunRoundsAsync(coordinator, state, policy, cancellationToken).ConfigureAwait(false);
        }
        catch (Exception error) when (error is not OperationCanceledException)
        {
            await coordinator.WithdrawAsync().ConfigureAwait(false);
            throw;
        }
    }

    /// <summary>Frees the model.</summary>
    public void Dispose() => thread.Dispose();

    private void CheckData()
    {
        DataCheck.Run(Model, loss, data, samples, "the training data");
        if (TestData is { } test) DataCheck.Run(Model, loss, test, TestSamples ?? Enumerable.Range(0, test.Count), "the test data");
    }

    private async Task<int> RunRoundsAsync(
        CoordinatorConnection coordinator, DeviceState state, PolicyGuard policy, CancellationToken cancellationToken)
    {
        // From before this process began.
        int accepted = await DeliverAsync(coordinator, state, cancellationToken).ConfigureAwait(false) ? 1 : 0;
        int left = 0;
        // Until it is known better.
        bool isHidden = true;
        while (true)
        {
            TaskReply task = await coordinator.NextTaskAsync(left, cancellationToken).ConfigureAwait(false);
            if (task.Finished is { } finished)
            {
                float[]? last = await coordinator.DownloadAsync(finished.Model, global.Length, null, cancellationToken)
                    .ConfigureAwait(false);
                if (last is null) continue;
                global.Write(last);
                Evaluation? evaluation = null;
                await thread.RunAsync(1, (model, _) => evaluation = isHidden ? null : Measure(model, last), cancellationToken)
                    .ConfigureAwait(false);
                await coordinator.LeaveAsync(evaluation, cancellationToken).ConfigureAwait(false);
                return accepted;
            }

            policy.Approve(task.Training);
            Epsilon = policy.Epsilon;
            isHidden = task.Training.Protection is not null;
            using var training = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
            Task<bool> work = TakePartAsync(task.Training, coordinator, state, training.Token, cancellationToken);
            await coordinator.AttendAsync(work, training).ConfigureAwait(false);
            if (await work.ConfigureAwait(false)) accepted++;
            else left = task.Training.Round;
        }
    }

    /// <summary>Does the device's part in a round. The token <c>finished</c> stops the training, but not a delivery.</summary>
    /// <returns>Whether its update counts.</returns>
    private async Task<bool> TakePartAsync(
        TrainingTask task, CoordinatorConnection coordinator, DeviceState state, CancellationToken finished,
        CancellationToken cancellationToken)
    {
        (ClientUpdate, Update)? trained;
        try
        {
            trained = await TrainAsync(task, coordinator, state.Identity.Client!.Value, finished).ConfigureAwait(false);
        }
        catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested && finished.IsCancellationRequested)
        {
            options.Logger.LogWarning("the last round ended before this client finished training for round {Round}", task.Round);
            return false;
        }

        if (trained is null) return false;
        (ClientUpdate update, Update message) = trained.Value;
        if (task.HasMaxWeight) update = update with { Samples = Math.Min(update.Samples, task.MaxWeight) };
        UpdateNoise? noise = task.Protection?.Noise is { } asked ? new UpdateNoise(asked.Clip, asked.Multiplier, asked.IsLocal) : null;
        if (task.Protection?.Sum is null)
        {
            float[] change = update.Change.ToArray();
            noise?.Apply(change, random: null);
            return await SendAsync(task.HasCompression
                ? UpdateCompression.Encode(task, update with { Change = change }, state)
                : MemoryMarshal.AsBytes(change.AsSpan()).ToArray()).ConfigureAwait(false);
        }

        var sum = new SumMember(coordinator, task, state.Identity, options.Members);
        try
        {
            byte[]? hidden = await sum.HideAsync(
                members =>
                {
                    FixedPointSum share = UpdateNoise.Share(update, noise, members, random: null, out _);
                    return [.. share.Numbers, share.Weight];
                },
                cancellationToken).ConfigureAwait(false);
            if (hidden is null || !await SendAsync(hidden).ConfigureAwait(false)) return false;
            await sum.RevealAsync(cancellationToken).ConfigureAwait(false);
            return true;
        }
        catch (Exception error) when (error is InvalidOperationException or InvalidDataException)
        {
            // Nothing of this device is known then but what looks like random numbers.
            options.Logger.LogWarning("round {Round} continues without this client: {Reason}", task.Round, error.Message);
            return false;
        }

        Task<bool> SendAsync(byte[] content)
        {
            message.Hash = CoordinatorConnection.HashOf(content);
            message.Bytes = content.Length;
            state.Keep(message, content);
            return DeliverAsync(coordinator, state, cancellationToken);
        }
    }

    private async Task<bool> DeliverAsync(CoordinatorConnection coordinator, DeviceState state, CancellationToken cancellationToken)
    {
        if (state.OpenUpdate() is not var (update, change)) return false;
        try
        {
            bool accepted = await coordinator.DeliverAsync(update, change, cancellationToken).ConfigureAwait(false);
            if (!accepted) options.Logger.LogWarning("round {Round} ended before this client's update arrived", update.Round);
            state.Forget();
            return accepted;
        }
        catch (FederatedException error) when (error.InnerException is RpcException { StatusCode: StatusCode.InvalidArgument })
        {
            // What is refused once is refused always, and must not keep the device from the next round.
            state.Forget();
            throw;
        }
        finally
        {
            await change.DisposeAsync().ConfigureAwait(false);
        }
    }

    /// <summary>Trains for a round.</summary>
    /// <returns>The update, and what the coordinator is told of it; null when the round is over.</returns>
    private async Task<(ClientUpdate Update, Update Message)?> TrainAsync(
        TrainingTask task, CoordinatorConnection coordinator, int client, CancellationToken cancellationToken)
    {
        if (task.Length != global.Length)
        {
            throw new FederatedException(
                $"the coordinator at {options.Server} trains a model of {task.Length} parameters, but this client's model has "
                + $"{global.Length}: use the same model on both");
        }

        CompressionSpec? compression = task.HasModelCompression ? CompressionSpec.Parse(task.ModelCompression) : null;
        float[]? parameters = await coordinator.DownloadAsync(task.Model, task.Length, compression, cancellationToken)
            .ConfigureAwait(false);
        float[]? correction = task.HasCorrection
            ? await coordinator.DownloadAsync(task.Correction, task.Length, null, cancellationToken).ConfigureAwait(false)
            : [];
        if (parameters is null || correction is null) return null;
        (ClientUpdate, Update) trained = default;
        await thread.RunAsync(1, Train, cancellationToken).ConfigureAwait(false);
        return trained;

        void Train(ClientModel model, int _)
        {
            bool isHidden = task.Protection is not null;
            Evaluation? evaluation = isHidden ? null : Measure(model, parameters);
            GradientTerm? term = task.Proximity == 0 && correction.Length == 0 ? null : new GradientTerm(task.Proximity, correction);
            var plan = new LocalTraining(task.Epochs, task.BatchSize, task.LearningRate);
            (ClientUpdate update, double losses, long seen) = task.Protection?.Steps is { } steps
                ? model.TrainPrivately(
                    client, parameters, parameters, data, samples, plan, new GivenTerm(term),
                    new RoundPrivacy(PrivacyScope.Samples, steps.SamplingRate, steps.Multiplier, steps.Count, steps.Clip, 0, 0),
                    steps.ExpectedBatch > 0 ? steps.ExpectedBatch : task.BatchSize, random: null, cancellationToken)
                : model.Train(
                    client, parameters, parameters, data, samples, plan,
                    new GivenTerm(term), ClientDraw.OrderOf(task.Seed, task.Round, client), cancellationToken);
            double loss = losses / Math.Max(1, seen);
            options.Logger.LogInformation(
                "round {Round}: client {Client} has trained on {Samples} samples, loss {Loss:0.0000}", task.Round, client, update.Samples,
                loss);
            // Under differential privacy the sample count is withheld, and so is a number of steps that follows from it.
            bool isCounted = task.Protection is null or { Sum: not null, Noise: null, Steps: null };
            var message = new Update
            {
                Round = task.Round,
                Model = task.Model,
                Samples = isCounted ? update.Samples : 1,
                Steps = isCounted || task.Protection?.Steps is not null ? update.Steps : 1,
                LearningRate = update.LearningRate,
                Loss = isHidden ? 0 : loss,
                Evaluation = evaluation,
            };
            trained = (update with { Samples = message.Samples, Change = update.Change.ToArray() }, message);
        }
    }

    private Evaluation? Measure(ClientModel model, float[] parameters)
    {
        if (TestData is null) return null;
        IEnumerable<int> tested = TestSamples ?? Enumerable.Range(0, TestData.Count);
        Measurement sum = model.Measure(parameters, TestData, [.. tested.Select(static sample => (long)sample)]);
        if (sum.Samples == 0) return null;
        var evaluation = new Evaluation { Loss = sum.Loss / sum.Samples, Samples = sum.Samples };
        if (sum.Accuracy is { } accuracy) evaluation.Accuracy = accuracy;
        return evaluation;
    }

    /// <summary>Stands for the coordinator's strategy.</summary>
    private sealed class GivenTerm(GradientTerm? term) : FedAvg
    {
        public override GradientTerm? TermOf(int client) => term;
    }
}
