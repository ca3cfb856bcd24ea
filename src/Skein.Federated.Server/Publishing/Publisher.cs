using System.Runtime.InteropServices;

namespace Skein.Federated.Server.Publishing;

/// <summary>Scores and publishes models for the training's grain. The record is written last, so a crash publishes nothing.</summary>
internal sealed class Publisher(IGrainFactory grains, CoordinatorStore store, ModelSlot slot, FederatedServerOptions options)
{
    /// <summary>Returns the latest publication of any training; null for none.</summary>
    public async Task<Publication?> ReadLatestAsync() => await store.ReadAsync(RunStore.PublicationName) is { } record
        ? JsonSerializer.Deserialize<Publication>(record, CoordinatorStore.Json)
        : null;

    /// <summary>Publishes the model with this hash, unless it is published already or the gate objects.</summary>
    /// <returns>The objection, or null.</returns>
    public async Task<string?> OfferAsync(TrainingState state, string hash, bool isFinal)
    {
        // Such sites serve models of their own.
        if (slot.Value.Personal is not null) return null;
        Publication? served = await ReadLatestAsync();
        double[] settings = state.Scoring?.Settings ?? [];
        bool isServed = served?.Model.Training == options.Run + 1 && served.Hash == hash && served.Settings.SequenceEqual(settings);
        if (isServed && served!.Model.Metrics.Count > 0) return null;
        bool isGuarded = served is not null && await IsGuardedAsync(served);
        if (state.ModelBefore is null) return isGuarded ? "no round has changed it" : null;

        float[] parameters = await store.ReadVectorAsync(hash);
        slot.Value.Global.Write(parameters);
        HeldOutSums? heldOut = state.Scoring is { } scoring ? await HeldOutSums.ReadAsync(scoring, store) : null;
        bool hasOwnData = await grains.GetGrain<IPopulationGrain>(0).HasOwnDataAsync();
        var candidate = new Candidate(slot.Value.Global.Module, heldOut, hasOwnData, options.CreateStatement(state.Spent));
        CandidateScore score = await Task.Run(() => Score(candidate, state));
        if (isServed && score.Metrics.Count == 0) return null;

        int round = state.Scoring is { RefitEnd: null } ? state.Scoring.Best.Round : state.Completed;
        var model = new PublishedModel((served?.Model.Number ?? 0) + 1, options.Run + 1, round, score.Metrics);
        bool isStanding = options.PublishEvery is not null;
        bool hasFolder = options.Publishing is not null && isStanding;
        var next = new Publication(model, hash, settings, options.Publishing?.Subject, hasFolder)
        {
            Calibration = state.Scoring?.Calibration ?? [],
            Limits = PublicationGate.FindLimits(score, isGuarded && served!.Model.Training == model.Training ? served : null),
        };
        bool isChosen = state.Scoring?.Best is { Excuses: > 0 };
        if (isGuarded && PublicationGate.FindObjection(served!, next, isFinal, isChosen, isStanding) is { } objection) return objection;

        await StoreAsync(next, parameters, candidate);
        if (served is null) return null;
        await store.DeleteAsync(served.NameFile(PublishedFile.Parameters));
        await store.DeleteAsync(served.NameFile(PublishedFile.Folder));
        return null;
    }

    // Without a standing federation or an edge device, nobody serves the published model, and every site saves each training's result.
    private async Task<bool> IsGuardedAsync(Publication served)
    {
        if (options.AlwaysPublish) return false;
        if (options.PublishEvery is not null || served.HasFolder) return true;
        return await store.ReadAsync(served.NameFile(PublishedFile.TrainingPackage)) is not null;
    }

    private CandidateScore Score(Candidate candidate, TrainingState state)
    {
        CandidateScore score = options.Publishing?.Score(candidate) ?? new([], []);
        bool suitsTestData = !(candidate.HasOwnData && options.SkipsTestDataForOwnData);
        if (candidate.HeldOut is null && suitsTestData && state.Last!.Evaluation is { } test)
        {
            score.Metrics["loss"] = test.Loss;
            score.Metrics["accuracy"] = test.Accuracy ?? double.NaN;
        }

        return score with { Metrics = score.Metrics.Where(static metric => double.IsFinite(metric.Value)).ToDictionary() };
    }

    private async Task StoreAsync(Publication next, float[] parameters, Candidate candidate)
    {
        await store.WriteAsync(next.NameFile(PublishedFile.Parameters), MemoryMarshal.AsBytes(parameters.AsSpan()).ToArray());
        if (next.HasFolder)
        {
            byte[] folder = await Task.Run(() => options.Publishing!.Pack(candidate));
            await store.WriteAsync(next.NameFile(PublishedFile.Folder), folder);
        }

        await store.WriteAsync(RunStore.PublicationName, JsonSerializer.SerializeToUtf8Bytes(next, CoordinatorStore.Json));
    }
}
