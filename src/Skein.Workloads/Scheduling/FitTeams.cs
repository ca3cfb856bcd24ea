using Skein.Collectives;
using Skein.Collectives.Primitives;

namespace Skein.Workloads.Scheduling;

/// <summary>
/// A job's ranks in teams of <c>--fit-workers</c> consecutive ones. A team fits one model at a time, and a job with a single model fits it
/// on the first team. Any ranks beyond the last full team belong to none.
/// </summary>
internal sealed class FitTeams : IDisposable
{
    private ProcessGroup? created;

    private FitTeams(ProcessGroup everyone, int size, ProcessGroup? own)
    {
        Everyone = everyone;
        Size = size;
        Own = own;
    }

    /// <summary>All ranks of the job.</summary>
    public ProcessGroup Everyone { get; }

    /// <summary>The number of ranks in a team.</summary>
    public int Size { get; }

    /// <summary>The number of teams.</summary>
    public int Count => Everyone.WorldSize / Size;

    /// <summary>This rank's team; null if it belongs to none.</summary>
    public ProcessGroup? Own { get; }

    /// <summary>Whether all ranks form one team, which is then <see cref="Everyone"/>.</summary>
    public bool IsWhole => Size == Everyone.WorldSize;

    /// <summary>Whether this rank belongs to the first team.</summary>
    public bool IsFirst => Everyone.Rank < Size;

    /// <summary>The bytes that this rank has sent within its team, and that <see cref="Everyone"/> has not counted.</summary>
    public long BytesSent => Subgroup?.BytesSent ?? 0;

    /// <summary>The time that this rank has spent in the same collectives.</summary>
    public TimeSpan CollectiveTime => Subgroup?.CollectiveTime ?? TimeSpan.Zero;

    private ProcessGroup? Subgroup => IsWhole ? null : Own;

    /// <summary>Returns one team of all ranks, which needs no disposal.</summary>
    public static FitTeams Whole(ProcessGroup group) => new(group, group.WorldSize, group);

    /// <summary>Creates a group of only this thread, which no failure of the job ends.</summary>
    public static FitTeams CreateAlone()
    {
        ProcessGroup alone = ProcessGroup.CreateInProcessAsync(1).Block()[0];
        return new(alone, 1, alone) { created = alone };
    }

    /// <summary>Forms teams of 1 to all ranks. Collective.</summary>
    public static FitTeams Split(ProcessGroup group, int size)
    {
        if (size == group.WorldSize) return Whole(group);
        int team = group.Rank / size;
        bool isLeftOver = team >= group.WorldSize / size;
        ProcessGroup? own = group.SplitAsync(isLeftOver ? -1 : team, group.Rank).Block();
        return new(group, size, own) { created = own };
    }

    public void Dispose() => created?.DisposeAsync().AsTask().Block();
}
