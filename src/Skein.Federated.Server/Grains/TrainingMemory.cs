using System.Runtime.InteropServices;
using Microsoft.Extensions.Logging;

namespace Skein.Federated.Server.Grains;

/// <summary>Gives each round the algorithm and the privacy with what they remember of those before it.</summary>
internal sealed class TrainingMemory(CoordinatorStore store, FederatedServerOptions options)
{
    // A custom strategy stays one instance, as in a simulation, because it may have state that cannot be saved.
    private (string? Name, FederatedStrategy? Strategy) retained;
    private bool hasWarned;

    /// <summary>Returns the privacy of a training that has had these rounds; null without.</summary>
    public DifferentialPrivacy? PrivacyAfter(IEnumerable<RoundPrivacy> rounds, int present)
    {
        DifferentialPrivacy? privacy = options.CreatePrivacy?.Invoke();
        if (privacy is null || !rounds.Any()) return privacy;
        if (privacy is ClientPrivacy clients) clients.Resume(rounds, options.Fraction, present);
        else ((SamplePrivacy)privacy).Resume(rounds);
        return privacy;
    }

    /// <summary>Returns why this process cannot continue the stored strategy; null if it can.</summary>
    public string? FindLoss(TrainingState state)
    {
        if (state.UnsavedFields is [] || retained.Name == state.Memory) return null;
        FederatedStrategy strategy = options.CreateStrategy();
        if (OverridesMemory(strategy)) return null;
        return $"{strategy.GetType().Name} keeps state in {string.Join(", ", state.UnsavedFields)}, which was lost with the process that "
            + $"ran the last round: override {nameof(strategy.Memory)} to save it, and start with an empty state. If it does not affect "
            + $"the model, override {nameof(strategy.Memory)} to return nothing, and restart";
    }

    /// <summary>Returns the algorithm as the last round has left it. Call <see cref="BeginChange"/> before it receives updates.</summary>
    public async Task<FederatedStrategy> RestoreAsync(TrainingState state)
    {
        if (state.Memory is null) return options.CreateStrategy();
        if (retained.Name == state.Memory) return retained.Strategy!;
        if (FindLoss(state) is { } loss) throw new FederatedException(loss);
        byte[] content = await store.ReadAsync(state.Memory).ConfigureAwait(false)
            ?? throw new FileNotFoundException($"the coordinator's state is missing {state.Memory}, the saved state of the strategy");
        using var reader = new BinaryReader(new MemoryStream(content));
        var memory = new float[reader.ReadInt32()][];
        for (int i = 0; i < memory.Length; i++) memory[i] = CoordinatorStore.ToVector(reader.ReadBytes(reader.ReadInt32()));
        var fields = new StrategyFields();
        while (reader.BaseStream.Position < content.Length) fields.Saved[reader.ReadString()] = reader.ReadBytes(reader.ReadInt32());

        FederatedStrategy strategy = CreateWith(memory);
        fields.Restore(strategy);
        WarnOfUnsaved(strategy, state.UnsavedFields);
        return strategy;
    }

    /// <summary>Forgets the retained instance, so that a round that fails half way is repeated from the saved state.</summary>
    public void BeginChange() => retained = default;

    /// <summary>Saves what the algorithm remembers after a round, and returns the state that refers to it.</summary>
    public async Task<TrainingState> KeepAsync(FederatedStrategy strategy, int round, TrainingState state)
    {
        IReadOnlyList<float[]> memory = strategy.Memory;
        bool isCustom = strategy.GetType().Assembly != typeof(FedAvg).Assembly;
        StrategyFields fields = isCustom ? StrategyFields.Compare(strategy, CreateWith(memory)) : new();
        if (memory.Count + fields.Saved.Count + fields.Unsaved.Count == 0) return state with { Memory = null, UnsavedFields = [] };

        string name = $"memory/{round}";
        await store.WriteAsync(name, Serialize(memory, fields)).ConfigureAwait(false);
        if (isCustom) retained = (name, strategy);
        WarnOfUnsaved(strategy, fields.Unsaved);
        return state with { Memory = name, UnsavedFields = [.. fields.Unsaved] };
    }

    private static bool OverridesMemory(FederatedStrategy strategy) =>
        strategy.GetType().GetProperty(nameof(strategy.Memory))!.DeclaringType != typeof(FederatedStrategy);

    private static byte[] Serialize(IReadOnlyList<float[]> memory, StrategyFields fields)
    {
        var content = new MemoryStream();
        using var writer = new BinaryWriter(content);
        writer.Write(memory.Count);
        foreach (float[] vector in memory)
        {
            writer.Write(sizeof(float) * vector.Length);
            writer.Write(MemoryMarshal.AsBytes(vector.AsSpan()));
        }

        foreach ((string path, byte[] json) in fields.Saved)
        {
            writer.Write(path);
            writer.Write(json.Length);
            writer.Write(json);
        }

        return content.ToArray();
    }

    private FederatedStrategy CreateWith(IReadOnlyList<float[]> memory)
    {
        FederatedStrategy strategy = options.CreateStrategy();
        if (memory.Count > 0) strategy.Memory = memory;
        return strategy;
    }

    private void WarnOfUnsaved(FederatedStrategy strategy, IReadOnlyList<string> fields)
    {
        if (fields.Count == 0 || hasWarned) return;
        hasWarned = true;
        options.Logger.LogWarning(
            "{Strategy} keeps state in {Fields}, which a restart of the coordinator loses: if it affects the model, save it in Memory",
            strategy.GetType().Name, string.Join(", ", fields));
    }
}
