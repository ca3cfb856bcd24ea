using Skein.Collectives;

namespace Skein.Training;

/// <summary>The agreement among the ranks of a group.</summary>
internal static class ValueCollectives
{
    /// <summary>Tells whether all ranks say yes. Collective.</summary>
    public static bool AllTrue(ProcessGroup group, bool local)
    {
        Span<int> all = [local ? 1 : 0];
        group.AllReduce(all, ReduceOperation.Min);
        return all[0] != 0;
    }

    /// <summary>Tells of each question whether some rank says yes. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="local">As many on each.</param>
    public static bool[] AnyTrue(ProcessGroup group, bool[] local)
    {
        int[] all = Array.ConvertAll(local, static value => value ? 1 : 0);
        group.AllReduce(all.AsSpan(), ReduceOperation.Max);
        return Array.ConvertAll(all, static value => value != 0);
    }

    /// <summary>All ranks' values, where each is in one group of each kind, as in a mesh. Collective.</summary>
    /// <returns>The values in an order that all ranks have in common, and this rank's place in it.</returns>
    public static (int Rank, IReadOnlyList<T> AllTrue) AllGather<T>(IEnumerable<ProcessGroup> groups, T local)
    {
        (int rank, IReadOnlyList<T> all) = (0, [local]);
        foreach (ProcessGroup group in groups)
        {
            rank += group.Rank * all.Count;
            all = [.. group.GatherObjects(all).SelectMany(static part => part)];
        }

        return (rank, all);
    }

    /// <summary>The mean of the ranks' losses and weights, and whether any wants to stop. Collective.</summary>
    public static StepOutcome Average(ProcessGroup group, StepOutcome local)
    {
        Span<float> scalars = [local.Loss, local.Weight, local.Stop ? 1 : 0];
        group.AllReduce(scalars, ReduceOperation.Average);
        return new StepOutcome(scalars[0], scalars[2] > 0, scalars[1]);
    }
}
