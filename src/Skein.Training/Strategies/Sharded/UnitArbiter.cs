using Skein.Collectives;

namespace Skein.Training;

/// <summary>A point at which a rank needs no unit, but must not go on while other ranks need its shards. Later members go first.</summary>
internal enum SyncPoint
{
    StepEnd,
    PassEnd,
    Collective,
}

/// <summary>
/// Keeps the collectives of the ranks in one order when they call different units, as with experts or skipped layers. Not thread-safe.
/// </summary>
/// <remarks>
/// In each round, one small all-reduce combines the ranks' requests. All ranks then reduce the units that any has finished, and gather the
/// unit of the rank that is furthest behind. The others ask again, so the ranks are in step where their paths join. Ranks on the same path
/// need one round for each unit and pass.
/// </remarks>
/// <param name="group">The ranks.</param>
/// <param name="states">One for each unit.</param>
/// <param name="uses">The units' indices in the expected order of the forward pass.</param>
/// <param name="prefetches">Whether to gather the next unit in the background.</param>
/// <param name="reduce">Starts a unit's reduction.</param>
internal sealed class UnitArbiter(ProcessGroup group, UnitPassState[] states, int[] uses, bool prefetches, Action<UnitPassState> reduce)
{
    private const int FirstUse = (int)SyncPoint.Collective + 1;

    // For each unit, whether any rank has finished it, lacks it and has it.
    private const int Finished = 0, Lacked = 1, Present = 2, Flags = 3;

    // The places of the votes. The all-reduce keeps the largest of each.
    private const int NegatedEarliestPass = 0, LatestPass = 1, MaxUrgency = 2, FirstFlag = 3;

    private readonly int[] votes = new int[FirstFlag + (Flags * states.Length)];
    private ShardedUnit? prefetched;

    /// <summary>
    /// Counts this rank's forward and backward passes since the last step. Nothing is reduced while the ranks' counts differ, because a
    /// rank that is ahead may have called <c>zero_grad</c> on the gradients that another is still computing.
    /// </summary>
    public int Pass { get; set; }

    /// <summary>Returns once the unit of a use is gathered. Collective.</summary>
    /// <param name="use">The index of the use.</param>
    /// <param name="direction">1 in a forward pass, -1 in a backward pass.</param>
    public void Unshard(int use, int direction) => Request(FirstUse + uses.Length + (direction > 0 ? -1 - use : use));

    /// <summary>Serves other ranks until none is behind this point. Collective.</summary>
    public void Negotiate(SyncPoint point) => Request((int)point);

    private void Request(int request)
    {
        int granted;
        do
        {
            granted = Vote(request);
            bool areInSamePass = -votes[NegatedEarliestPass] == votes[LatestPass];
            bool mayReduce = granted == (int)SyncPoint.StepEnd || areInSamePass;
            for (int index = states.Length - 1; mayReduce && index >= 0; index--)
            {
                if (IsVoted(index, Finished)) reduce(states[index]);
            }

            if (granted >= FirstUse) Serve(granted - FirstUse - uses.Length, isLocalRequest: granted == request);
        }
        while (granted != request);
    }

    private int Vote(int request)
    {
        for (int index = 0; index < states.Length; index++)
        {
            bool isPresent = states[index].Unit.IsUnshardedOrPending;
            votes[IndexOfFlag(index, Finished)] = states[index].IsReadyToReduce ? 1 : 0;
            votes[IndexOfFlag(index, Lacked)] = isPresent ? 0 : 1;
            votes[IndexOfFlag(index, Present)] = isPresent ? 1 : 0;
        }

        votes[NegatedEarliestPass] = -Pass;
        votes[LatestPass] = Pass;
        votes[MaxUrgency] = request;
        group.AllReduce(votes.AsSpan(), ReduceOperation.Max);
        return votes[MaxUrgency];
    }

    private static int IndexOfFlag(int unit, int flag) => FirstFlag + (Flags * unit) + flag;

    private bool IsVoted(int unit, int flag) => votes[IndexOfFlag(unit, flag)] != 0;

    // Positions are negative in the forward pass.
    private void Serve(int position, bool isLocalRequest)
    {
        int use = position < 0 ? -1 - position : position;
        ShardedUnit unit = states[uses[use]].Unit;
        if (prefetched is { IsUnsharded: false } && prefetched != unit) prefetched.Reshard();
        prefetched = null;

        bool wasUnsharded = unit.IsUnsharded;
        bool isLackedElsewhere = unit.IsUnshardedOrPending && IsVoted(uses[use], Lacked);
        unit.Unshard();
        if (isLackedElsewhere) unit.RunAllGather();
        if (!isLocalRequest && !wasUnsharded) unit.Reshard();

        int next = position < 0 ? use + 1 : use - 1;
        if (!prefetches || next < 0 || next >= uses.Length || uses[next] == uses[use] || IsVoted(uses[next], Present)) return;
        prefetched = states[uses[next]].Unit;
        prefetched.StartUnshard(inBackground: true);
    }
}
