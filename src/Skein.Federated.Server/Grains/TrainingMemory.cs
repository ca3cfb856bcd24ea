using System.Runtime.InteropServices;
using Skein.Federated.Privacy;
using Skein.Federated.Server.Storage;

namespace Skein.Federated.Server.Grains;

/// <summary>Gives each round the algorithm and the privacy with what they remember of those before it.</summary>
internal sealed class TrainingMemory(CoordinatorStore store, FederatedServerOptions options)
{
    /// <summary>Returns the privacy of a training that has had these rounds; null without.</summary>
    public DifferentialPrivacy? PrivacyAfter(IEnumerable<RoundPrivacy> rounds, int present)
    {
        DifferentialPrivacy? privacy = options.CreatePrivacy?.Invoke();
        if (privacy is null || !rounds.Any()) return privacy;
        if (privacy is ClientPrivacy clients) clients.Resume(rounds, options.Fraction, present);
        else ((SamplePrivacy)privacy).Resume(rounds);
        return privacy;
    }

    /// <summary>Returns the algorithm as the last round has left it.</summary>
    public async Task<FederatedStrategy> RestoreAsync(TrainingState state)
    {
        FederatedStrategy strategy = options.CreateStrategy();
        if (state.Memory is null) return strategy;
        byte[] content = await store.ReadAsync(state.Memory).ConfigureAwait(false)
            ?? throw new FileNotFoundException($"the coordinator's state is missing {state.Memory}, the saved state of the strategy");
        using var reader = new BinaryReader(new MemoryStream(content));
        var memory = new float[reader.ReadInt32()][];
        for (int i = 0; i < memory.Length; i++) memory[i] = CoordinatorStore.ToVector(reader.ReadBytes(reader.ReadInt32()));
        strategy.Memory = memory;
        return strategy;
    }

    /// <summary>Keeps what the algorithm remembers after a round.</summary>
    /// <returns>Where; null when that is nothing.</returns>
    public async Task<string?> KeepAsync(FederatedStrategy strategy, int round)
    {
        if (strategy.Memory is not { Count: > 0 } memory) return null;
        var content = new MemoryStream();
        using var writer = new BinaryWriter(content);
        writer.Write(memory.Count);
        foreach (float[] vector in memory)
        {
            writer.Write(sizeof(float) * vector.Length);
            writer.Write(MemoryMarshal.AsBytes(vector.AsSpan()));
        }

        string name = $"memory/{round}";
        await store.WriteAsync(name, content.ToArray()).ConfigureAwait(false);
        return name;
    }
}
