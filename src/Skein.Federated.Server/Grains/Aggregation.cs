using Microsoft.Extensions.Logging;
using Skein.Federated.Strategies;
using Skein.Training;
using Skein.Training.Checkpointing;

namespace Skein.Federated.Server.Grains;

/// <summary>
/// Makes the next model at the end of a round. It depends on the state and on the accepted updates alone, so that it can be done again
/// wherever it was interrupted.
/// </summary>
internal sealed class Aggregation(
    CoordinatorStore store, ModelSlot slot, TrainingMemory memory, FederatedServerOptions options)
{
    /// <summary>The model that the first round begins with.</summary>
    public ReadOnlyMemory<float> FirstModel => slot.Value.Initial;

    /// <summary>The number of running statistics that end a model and an update.</summary>
    public int Statistics => slot.Value.SharedStatistics;

    /// <inheritdoc cref="StatisticsAveraging.AllowsMeasuring"/>
    public bool AllowsMeasuring { get; } = StatisticsAveraging.AllowsMeasuring(options.CreateStrategy(), options.MaxClientWeight);

    /// <summary>True if the sum of a round's updates is all that matters, so that it can be made while they come.</summary>
    public bool NeedsSumAlone { get; } =
        !options.SecureAggregation && options.CreatePrivacy?.Invoke() is not ClientPrivacy
        && options.CreateStrategy().NeedsSingleUpdates is null;

    /// <summary>Of how many updates a model is made while other clients still train; null where clients wait for each other.</summary>
    public int? BufferSize { get; } = options.CreateStrategy().BufferSize;

    /// <summary>Makes the next model of the updates, if these are enough.</summary>
    /// <param name="state">What the training remembers.</param>
    /// <param name="round">The round.</param>
    /// <param name="arrived">What has come.</param>
    /// <param name="sum">The secure sum of it; null where there is none.</param>
    /// <param name="branches">What has been summed already, and of whom.</param>
    /// <returns>The state after the round.</returns>
    public Task<TrainingState> CloseAsync(
        TrainingState state, OpenRound round, IReadOnlyDictionary<int, DeviceUpdate> arrived, SumExchange? sum,
        (int[] Clients, long[] Total)[] branches)
    {
        (int Client, DeviceUpdate Update)[] updates =
        [
            .. arrived.Where(entry => entry.Value.Hash is not null && sum?.Arrived.Contains(entry.Key) != false)
                .OrderBy(static entry => entry.Key).Select(static entry => (entry.Key, entry.Value)),
        ];
        return Task.Run(() => CloseAsync(state, round, updates, sum, branches));
    }

    /// <summary>Deletes what a round leaves behind.</summary>
    public async Task ForgetAsync(
        TrainingState before, TrainingState after, OpenRound round, IReadOnlyDictionary<int, DeviceUpdate> arrived)
    {
        foreach ((int client, DeviceUpdate update) in arrived.ToArray()) await store.DeleteAsync(update.NameFor(client));
        HashSet<string?> old = [before.ModelBefore, round.Model, .. round.Corrections];
        old.ExceptWith([null, after.Model, after.ModelBefore, after.Scoring?.Model]);
        foreach (string? hash in old) await store.DeleteAsync(CoordinatorStore.VectorName(hash!));
        if (before.Memory is { } memory && memory != after.Memory) await store.DeleteAsync(memory);
        if (round.Sum is not null) await SumExchange.ForgetAsync(round.Number, store);
    }

    private async Task<TrainingState> CloseAsync(
        TrainingState state, OpenRound round, (int Client, DeviceUpdate Update)[] updates, SumExchange? sum,
        (int[] Clients, long[] Total)[] branches)
    {
        FederatedStrategy strategy = await memory.RestoreAsync(state).ConfigureAwait(false);
        FederatedStrategy combining = StatisticsAveraging.Around(strategy, Statistics);
        float[] parameters = await store.ReadVectorAsync(state.Model).ConfigureAwait(false);
        var privacy = memory.PrivacyAfter([.. state.Spent, round.Privacy!], round.Present) as ClientPrivacy;
        ProtectedSum? hidden = privacy is null && sum is null && !NeedsSumAlone ? null : new ProtectedSum(privacy);
        if (options.SecureAggregation && round.Sum is null) hidden!.ReceiveNoise(parameters.Length);
        var accepted = new List<(int Client, DeviceUpdate Update)>();
        bool areEnough = round.Sum is null ? updates.Length >= round.Minimum : sum?.Total is not null;
        if (areEnough) memory.BeginChange();
        if (areEnough && sum is not null)
        {
            if (Takes(round.Number, "its secure sum", () => hidden!.Receive(sum.Total)))
            {
                accepted.AddRange(updates);
            }
        }
        else if (areEnough)
        {
            foreach ((_, long[] total) in branches) hidden!.Receive(total);
            HashSet<int> summed = [.. branches.SelectMany(static branch => branch.Clients)];
            foreach ((int client, DeviceUpdate update) in updates)
            {
                if (!summed.Contains(client) && !await ReceiveAsync(client, update, Receive).ConfigureAwait(false)) continue;
                accepted.Add((client, update));
            }
        }

        bool isApplied = accepted.Count >= round.Minimum;
        long bytes = sizeof(float) * (long)parameters.Length;
        (int Client, DeviceUpdate Update)[] counted = areEnough ? [.. accepted] : updates;
        int[] arrived = [.. counted.Select(static one => one.Client)];
        // Who has not sent one yet may still do so where old updates count.
        int[] members = BufferSize is null ? round.Clients : [.. updates.Select(static one => one.Client)];
        var result = new FederatedRound(
            round.Number, members.Length, arrived.Length, isApplied, null, 0, 0,
            (members.Length * (round.ModelBytes + ((strategy.VectorsSent - 1) * bytes))) + (sum?.BytesDown ?? 0),
            sum?.BytesUp ?? counted.Sum(static one => one.Update.Bytes), Seconds: 0)
        {
            Members = members,
            Minimum = round.Minimum,
            Dropped = [.. members.Except(arrived)],
            Privacy = round.Privacy,
        };
        if (isApplied)
        {
            if (hidden is null) combining.Complete(parameters);
            else hidden.Complete(combining, parameters);
        }

        if (isApplied && accepted.Count > 0)
        {
            double samples = accepted.Sum(static one => (double)one.Update.Samples);
            result = result with
            {
                // Devices withhold their losses under any protection, and their counts under differential privacy.
                Loss = sum is null && round.Privacy is null && !options.HasPrograms
                    ? accepted.Sum(static one => one.Update.Loss * one.Update.Samples) / samples
                    : null,
                Samples = round.Privacy is null ? (long)samples * round.Local.Epochs : 0,
                Steps = privacy is null && !options.HasPrograms ? accepted.Sum(static one => (long)one.Update.Steps) : 0,
                LargestUpdate = privacy is null && sum is null
                    ? FederatedRound.LargestOf(accepted.Select(static one => (one.Client, (double)(one.Update.Norm / one.Update.Steps))))
                    : null,
            };
        }

        GlobalModel model = slot.Value.Global;
        float[] complete = slot.Value.AppendHead(parameters);
        model.Write(complete);
        var test = options.SkipsTestDataForOwnData && slot.HasSeenOwnData ? null : options.TestData;
        if (isApplied) state = await memory.KeepAsync(strategy, round.Number, state).ConfigureAwait(false);
        return state with
        {
            Open = null,
            Recent =
            [
                .. state.Recent,
                new RoundRecord(result, test is null ? null : model.Evaluate(complete, test))
                {
                    Model = ParameterChecksum.Of(model.Module),
                    ClientsBefore = ClientEvaluation.Of(
                        [.. updates.Select(static one => one.Update.Evaluation).OfType<EvaluationReport>()]),
                },
            ],
            Model = isApplied ? await store.WriteVectorAsync(parameters).ConfigureAwait(false) : state.Model,
            ModelBefore = isApplied ? state.Model : state.ModelBefore,
        };

        void Receive(ClientUpdate update)
        {
            if (hidden is null) combining.Receive(update);
            else if (privacy is { IsLocal: true }) hidden.ReceiveHidden(update);
            else hidden.Receive(update);
        }
    }

    private async Task<bool> ReceiveAsync(int client, DeviceUpdate update, Action<ClientUpdate> receive)
    {
        if (await store.ReadAsync(update.NameFor(client)).ConfigureAwait(false) is { } change)
        {
            return Takes(update.Round, $"client {client}", () => receive(
                new ClientUpdate(client, update.Weight, update.Steps, update.LearningRate, CoordinatorStore.ToVector(change))
                {
                    Staleness = update.Staleness,
                }));
        }

        options.Logger.LogError("round {Round} skips client {Client}: its update is missing from the state", update.Round, client);
        return false;
    }

    private bool Takes(int round, string what, Action receive)
    {
        try
        {
            receive();
            return true;
        }
        catch (ArgumentException error)
        {
            options.Logger.LogWarning("round {Round} skips {What}: {Reason}", round, what, error.Message);
            return false;
        }
    }
}
