using System.Globalization;
using Orleans.Storage;

namespace Skein.Federated.Server.Storage;

/// <summary>Keeps the state of each grain as JSON. A silo that another one has taken for lost notices when it writes.</summary>
internal sealed class GrainStates(CoordinatorStore store) : IGrainStorage
{
    public async Task ReadStateAsync<T>(string stateName, GrainId grainId, IGrainState<T> grainState)
    {
        if (await store.ReadVersionAsync(NameOf(stateName, grainId)).ConfigureAwait(false) is not var (content, version)) return;
        grainState.State = JsonSerializer.Deserialize<T>(content, CoordinatorStore.Json)!;
        (grainState.RecordExists, grainState.ETag) = (true, version.ToString(CultureInfo.InvariantCulture));
    }

    public async Task WriteStateAsync<T>(string stateName, GrainId grainId, IGrainState<T> grainState)
    {
        string name = NameOf(stateName, grainId);
        byte[] content = JsonSerializer.SerializeToUtf8Bytes(grainState.State, CoordinatorStore.Json);
        long? before = grainState.ETag is { } known ? long.Parse(known, CultureInfo.InvariantCulture) : null;
        long version = await store.ReplaceAsync(name, content, before).ConfigureAwait(false)
            ?? throw new InconsistentStateException($"another coordinator process has modified the stored state {name}");
        (grainState.RecordExists, grainState.ETag) = (true, version.ToString(CultureInfo.InvariantCulture));
    }

    public async Task ClearStateAsync<T>(string stateName, GrainId grainId, IGrainState<T> grainState)
    {
        await store.DeleteAsync(NameOf(stateName, grainId)).ConfigureAwait(false);
        (grainState.RecordExists, grainState.ETag) = (false, null);
    }

    private static string NameOf(string stateName, GrainId grainId) => $"{stateName}/{grainId.GetIntegerKey()}.json";
}
