using Skein.Collectives;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>Sends the survivors' state to all ranks of the next generation.</summary>
/// <remarks>
/// Every rank briefly holds the whole state, so the job survives a second failure right after the first. Data parallel ranks compare hashes
/// of their state, and it is broadcast only to ranks that lack it.
/// </remarks>
internal static class SurvivingState
{
    /// <summary>Gives every rank the state of the ranks that have completed the most steps. Collective.</summary>
    /// <param name="group">The next generation.</param>
    /// <param name="own">This rank's tensors in host memory; empty if it is new.</param>
    /// <param name="steps">The last step that this rank has completed.</param>
    /// <returns>Null if no rank has a state.</returns>
    public static TrainingState? Exchange(ProcessGroup group, IReadOnlyList<StateTensor> own, long steps)
    {
        Standing[] standings = group.GatherObjects(new Standing(
            own.Count == 0 ? -1 : steps, [.. own.Select(Description.Of)], [.. own.Select(static part => Replicas.Hash(part.Value))]));
        long latest = standings.Max(static standing => standing.Steps);
        if (latest < 0) return null;

        // A shared tensor is sent once, and not at all if every rank has it, as is true of a whole replica after a loss.
        var parts = new List<StateTensor>();
        var seen = new HashSet<string>();
        foreach ((int rank, Standing standing) in standings.Index())
        {
            if (standing.Steps != latest) continue;
            foreach ((int i, Description part) in standing.Parts.Index())
            {
                if (!seen.Add(part.Held.Identity)) continue;
                bool isEverywhere = standings.All(other => other.Has(i, part, standing.Hashes[i]));
                Tensor value = isEverywhere || rank == group.Rank ? own[i].Value : StateMemory.Empty([part.Held.Count], part.Held.Type);
                if (!isEverywhere) Replicas.Broadcast(group, [value], rank);
                parts.Add(part.With(value));
            }
        }

        return new TrainingState([parts]);
    }

    /// <param name="Steps">The rank's last completed step; -1 if it has no state.</param>
    /// <param name="Parts">Its tensors.</param>
    /// <param name="Hashes">The hashes of their values.</param>
    private sealed record Standing(long Steps, Description[] Parts, ulong[] Hashes)
    {
        public bool Has(int place, Description part, ulong hash) =>
            place < Parts.Length && Parts[place].Held.Identity == part.Held.Identity && Hashes[place] == hash;
    }

    /// <summary>A <see cref="StateTensor"/> without its values.</summary>
    internal sealed record Description(string Kind, string Parameter, bool Follows, bool IsExpendable, HeldPart Held)
    {
        public static Description Of(StateTensor part) =>
            new(part.Kind, part.Parameter, part.FollowsParameter, part.IsExpendable, HeldPart.Of(part.Name, part.Type, part.Placement));

        public StateTensor With(Tensor value) =>
            new(Kind, Parameter, value, new Placement(Held.Box.Range(Held.First, Held.Count), Held.Rule, Held.Copy, Held.Copies))
            {
                FollowsParameter = Follows,
                IsExpendable = IsExpendable,
            };
    }
}
