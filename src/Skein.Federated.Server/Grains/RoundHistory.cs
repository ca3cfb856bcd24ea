namespace Skein.Federated.Server.Grains;

/// <summary>Stores each earlier round under a name of its own, so that the state that every round rewrites does not grow.</summary>
/// <remarks>
/// A round is archived only after the state has committed it. So a silo that was declared dead, or that repeats its work after a crash,
/// can only write the same record again.
/// </remarks>
internal sealed class RoundHistory(CoordinatorStore store)
{
    // Keeps a page of rounds far below the 100 MB that a message between silos may have.
    private const int MembersPerPage = 1_000_000;

    /// <summary>Archives the state's recent rounds, and returns the state without them.</summary>
    public async Task<TrainingState> ArchiveAsync(TrainingState state)
    {
        foreach (RoundRecord record in state.Recent)
        {
            await store.WriteAsync(NameOf(record.Round.Round), JsonSerializer.SerializeToUtf8Bytes(record, CoordinatorStore.Json));
        }

        return state with { Archived = state.Completed, ArchivedPrivacy = Merge(state.Spent), Recent = [] };
    }

    /// <summary>Returns up to <paramref name="max"/> rounds after the first <paramref name="seen"/>.</summary>
    /// <exception cref="FileNotFoundException">The store has lost one.</exception>
    public async Task<RoundRecord[]> ReadAsync(TrainingState state, int seen, int max)
    {
        List<RoundRecord> page = [];
        long members = 0;
        for (int index = seen; index < state.Completed && page.Count < max && members < MembersPerPage; index++)
        {
            page.Add(index < state.Archived ? await ReadArchivedAsync(index + 1) : state.Recent[index - state.Archived]);
            members += page[^1].Round.Selected;
        }

        return [.. page];
    }

    private static RoundPrivacy[] Merge(RoundPrivacy[] rounds)
    {
        List<RoundPrivacy> merged = [];
        foreach (RoundPrivacy round in rounds)
        {
            bool repeats = merged is [.., var last] && last with { Steps = round.Steps, Epsilon = round.Epsilon } == round;
            if (repeats) merged[^1] = round with { Steps = merged[^1].Steps + round.Steps };
            else merged.Add(round);
        }

        return [.. merged];
    }

    private static string NameOf(int round) => $"rounds/{round}";

    private async Task<RoundRecord> ReadArchivedAsync(int round)
    {
        byte[] content = await store.ReadAsync(NameOf(round))
            ?? throw new FileNotFoundException($"the coordinator's state lacks {NameOf(round)}: restore it, or pass --new-run");
        return JsonSerializer.Deserialize<RoundRecord>(content, CoordinatorStore.Json)!;
    }
}
