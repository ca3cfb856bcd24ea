using Skein.Federated.Devices;
using Skein.Federated.Devices.Updates;
using Skein.Federated.Server.FrontEnd;

namespace Skein.Federated.Server.Grains;

/// <summary>
/// Decides who takes part in the next round, and what they do. Without noise it depends on the state and who is there alone.
/// </summary>
internal sealed class RoundPlanning(
    CoordinatorStore store, Aggregation aggregation, TrainingMemory memory, SiloFailure failure, FederatedServerOptions options)
{
    /// <summary>Draws the next round's clients, and returns what they are to do, once devices can get all that it takes.</summary>
    /// <param name="state">What the training remembers.</param>
    /// <param name="present">Who could take part, in ascending order.</param>
    /// <returns>Null when another round would cost more privacy than is allowed.</returns>
    public Task<OpenRound?> PlanAsync(TrainingState state, int[] present) => Task.Run(async () =>
    {
        int number = state.Completed + 1;
        DifferentialPrivacy? privacy = memory.PrivacyAfter(state.Spent, present.Length);
        if (!options.Allow(privacy)) return null;
        FederatedStrategy strategy = await memory.RestoreAsync(state).ConfigureAwait(false);
        LocalTraining local = strategy.Configure(options.Local);
        (privacy as SamplePrivacy)?.Begin(local, options.SamplesPerClient!.Value);
        var clientPrivacy = privacy as ClientPrivacy;
        int[] clients = aggregation.BufferSize is not null ? present
            : clientPrivacy is null
                ? ClientDraw.Draw(options.Seed, number, present, Math.Min(1, options.Fraction * options.OverSelection))
                : [.. ProtectedSum.AskedOf(clientPrivacy.Draw(present.Length, options.Fraction), options.SecureAggregation)
                    .Select(place => present[place])];
        if (privacy?.Round?.Epsilon > state.Budget) return null;
        PrivacyTerms.WarnOfPopulation(clientPrivacy, present.Length, state, options.Logger);
        int enough = aggregation.BufferSize
            ?? (clientPrivacy is null ? FederatedSimulation.ClientsOf(present.Length, options.Fraction) : clients.Length);
        var proximities = new float[clients.Length];
        var corrections = new string[clients.Length];
        foreach ((int place, int client) in clients.Index())
        {
            if (strategy.TermOf(client) is not { } term) continue;
            proximities[place] = term.Proximity;
            if (term.Correction.Length > 0) corrections[place] = await store.WriteVectorAsync(term.Correction).ConfigureAwait(false);
        }

        bool differ = proximities.Distinct().Count() > 1;
        if (differ && options.SecureAggregation)
        {
            var error = new FederatedException(OptionChecks.DescribeUnequalProximities(strategy));
            failure.Fail(error);
            throw error;
        }

        (string sent, long bytes) = await SendModelAsync(state.Model, number).ConfigureAwait(false);
        int needed = ProtectedSum.MinimumUpdates(clientPrivacy, options.SecureAggregation, clients.Length);
        bool isByGroup = privacy is SamplePrivacy && await SiteGroups.AreProtectedAsync(store, options).ConfigureAwait(false);
        return new OpenRound
        {
            Number = number,
            Clients = clients,
            Present = present.Length,
            Local = local,
            // Whether there are enough would tell who was drawn.
            Minimum = clientPrivacy is null
                ? Math.Max(needed, Math.Max(Math.Min(options.MinimumClients, enough), strategy.MinimumUpdates))
                : needed,
            Enough = enough,
            Model = sent,
            ModelBytes = bytes,
            Privacy = isByGroup ? privacy!.Round! with { IsByGroup = true } : privacy?.Round,
            Proximity = proximities.FirstOrDefault(),
            Proximities = differ ? proximities : [],
            Corrections = corrections.Any(static hash => hash is not null) ? corrections : [],
        };
    });

    /// <summary>Makes the model what devices get.</summary>
    /// <returns>The hash and the length of that.</returns>
    private async Task<(string Hash, long Bytes)> SendModelAsync(string model, int round)
    {
        if (options.ModelCompression is not { } method) return (model, sizeof(float) * (long)aggregation.FirstModel.Length);
        float[] parameters = await store.ReadVectorAsync(model).ConfigureAwait(false);
        byte[] payload = CompressedVector.Encode(method, ~options.Seed, sender: 0, round, parameters, aggregation.Statistics, out _);
        string hash = CoordinatorStore.HashOf(payload);
        await store.WriteAsync(CoordinatorStore.VectorName(hash), payload).ConfigureAwait(false);
        return (hash, payload.Length);
    }
}
