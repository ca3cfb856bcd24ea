using Skein.Core.Notices;
using Skein.Training.Checkpointing;

namespace Skein.Training.Replication;

/// <summary>
/// Thrown when <see cref="Trainer{TBatch}.VerifyReplicas"/> finds that replicas' parameters or optimizer state differ, which suggests
/// silent data corruption. All ranks throw it after the same step, and their process group remains usable.
/// </summary>
internal sealed class ReplicaMismatchException : SkeinException
{
    /// <param name="step">The step after which they were compared.</param>
    /// <param name="tensor">The first that differs.</param>
    /// <param name="copies">The hash that each rank of the job has of it.</param>
    internal ReplicaMismatchException(long step, string tensor, IReadOnlyList<(int Rank, ulong Hash)> copies)
        : this(step, tensor, copies, Odd(copies)) { }

    private ReplicaMismatchException(long step, string tensor, IReadOnlyList<(int Rank, ulong Hash)> copies, int[] odd)
        : base(Describe(step, tensor, copies, odd)) => (Step, Tensor, OddRanks) = (step, tensor, odd);

    /// <summary>The step after which the mismatch was detected, counted from the start of training.</summary>
    public long Step { get; }

    /// <summary>The name (<see cref="StateTensor.Name"/>) of the first tensor that differs between ranks.</summary>
    public string Tensor { get; }

    /// <summary>The ranks that differ from the majority; empty if there is no majority, as with two ranks.</summary>
    public IReadOnlyList<int> OddRanks { get; }

    private static int[] Odd(IReadOnlyList<(int Rank, ulong Hash)> copies)
    {
        IGrouping<ulong, int> max =
            copies.GroupBy(static copy => copy.Hash, static copy => copy.Rank).MaxBy(static group => group.Count())!;
        return 2 * max.Count() > copies.Count ? [.. copies.Select(static copy => copy.Rank).Except(max)] : [];
    }

    private static string Describe(long step, string tensor, IReadOnlyList<(int Rank, ulong Hash)> copies, int[] odd)
    {
        string where = $"after step {step}, first in '{tensor}'";
        if (odd.Length == 0)
        {
            return $"the replicas differ {where}: "
                + RankList.Abridge(copies.Select(static copy => $"{copy.Hash:x16} on rank {copy.Rank}"))
                + "; no majority shows which is correct: resume from an earlier checkpoint";
        }

        string others = RankList.Format(copies.Select(static copy => copy.Rank).Except(odd));
        return
            $"rank {RankList.Format(odd)} differs from the majority (rank {others}) {where}: this suggests a memory or processor fault; "
            + "replace that machine and resume from an earlier checkpoint";
    }
}
