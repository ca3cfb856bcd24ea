namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// A point at which a rank needs no unit, but must wait while other ranks still need its shards. A higher value is served first.
/// </summary>
internal enum SyncPoint
{
    /// <summary>The rank has finished its backward passes.</summary>
    StepEnd,

    /// <summary>The rank has finished a forward or backward pass through a module that chooses among units.</summary>
    PassEnd,

    /// <summary>The rank is about to call a collective of the model, such as that of <see cref="SyncBatchNorm"/>.</summary>
    Collective,
}

/// <summary>
/// Keeps ZeRO's all-gathers and reduce-scatters in the same order on all ranks when they call different sharding units, as with experts or
/// skipped layers. Not thread-safe.
/// </summary>
/// <remarks>
/// The ranks negotiate in rounds. In each round, one small all-reduce combines their requests. All ranks then reduce the units that any of
/// them has finished, and all-gather the unit of the rank that is furthest behind. The others repeat their requests, so the ranks are in
/// step again where their paths join. Ranks on the same path need one round for each unit and pass.
/// <para>
/// A sharding unit is a group of parameters that are gathered together, and a <em>use</em> is one module that needs a unit. A request is a
/// number, and the largest one is granted. Within a pass, an earlier use therefore has a larger number. With the uses A, B and C, the
/// requests are: 0 to 2 for the <see cref="SyncPoint"/>s, 3 to 5 for the forward pass of C, B and A, and 6 to 8 for the backward pass of A,
/// B and C.
/// </para>
/// </remarks>
/// <param name="group">The ranks that shard the model.</param>
/// <param name="states">The pass state of each unit.</param>
/// <param name="uses">The unit index of each use, in the expected order of the forward pass.</param>
/// <param name="prefetches">Whether to gather the next unit in the background.</param>
/// <param name="reduce">Starts a unit's reduction.</param>
internal sealed class UnitArbiter(ProcessGroup group, UnitPassState[] states, int[] uses, bool prefetches, Action<UnitPassState> reduce)
{
    private const int FirstUseRequest = (int)SyncPoint.Collective + 1;

    // The flags of each unit: whether any rank has finished its gradients, lacks its values, or has its values.
    private const int Finished = 0, Lacked = 1, Present = 2, Flags = 3;

    // The layout of the all-reduced votes: three numbers, and then the flags of each unit. The all-reduce keeps the maximum of each
    // element, so a minimum is negated.
    private const int NegatedEarliestPass = 0, LatestPass = 1, MaxRequest = 2, FirstFlag = 3;

    private readonly int[] votes = new int[FirstFlag + (Flags * states.Length)];
    private ShardedUnit? prefetched;

    /// <summary>
    /// Counts this rank's forward and backward passes since the last step. Nothing is reduced while the ranks' counts differ, because a
    /// rank that is ahead may have called <c>zero_grad</c> on the gradients that another is still computing.
    /// </summary>
    public int Pass { get; set; }

    /// <summary>Returns once the unit of a use is unsharded. Collective.</summary>
    /// <param name="use">The index of the use.</param>
    /// <param name="direction">1 in a forward pass, -1 in a backward pass.</param>
    public void Unshard(int use, int direction)
    {
        // Forward uses get the positions below 0, in reverse order. Serve decodes this.
        int position = direction > 0 ? -1 - use : use;
        Request(FirstUseRequest + uses.Length + position);
    }

    /// <summary>Takes part in the other ranks' collectives until none of them is behind this point. Collective.</summary>
    public void Negotiate(SyncPoint point) => Request((int)point);

    /// <summary>Runs rounds until this rank's request is granted. Meanwhile it joins the collectives that other ranks need.</summary>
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
                if (IsFlaggedOnAnyRank(index, Finished)) reduce(states[index]);
            }

            if (granted >= FirstUseRequest) Serve(granted - FirstUseRequest - uses.Length, isLocalRequest: granted == request);
        }
        while (granted != request);
    }

    /// <summary>All-reduces this rank's request and flags, and returns the granted request.</summary>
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
        votes[MaxRequest] = request;
        group.AllReduce(votes.AsSpan(), ReduceOperation.Max);
        return votes[MaxRequest];
    }

    private static int IndexOfFlag(int unit, int flag) => FirstFlag + (Flags * unit) + flag;

    private bool IsFlaggedOnAnyRank(int unit, int flag) => votes[IndexOfFlag(unit, flag)] != 0;

    /// <summary>All-gathers the unit of the granted request, and prefetches the next one.</summary>
    /// <param name="position">The use's index in a backward pass, or -1 minus that index in a forward pass.</param>
    /// <param name="isLocalRequest">Whether this rank has requested the unit, and so keeps it unsharded.</param>
    private void Serve(int position, bool isLocalRequest)
    {
        bool isForward = position < 0;
        int use = isForward ? -1 - position : position;
        ShardedUnit unit = states[uses[use]].Unit;
        // The prefetch has guessed wrong.
        if (prefetched is { IsUnsharded: false } && prefetched != unit) prefetched.Reshard();
        prefetched = null;

        bool wasUnsharded = unit.IsUnsharded;
        // A rank that already has the values must still join the all-gather of those that lack them.
        bool isLackedElsewhere = unit.IsUnshardedOrPending && IsFlaggedOnAnyRank(uses[use], Lacked);
        unit.Unshard();
        if (isLackedElsewhere) unit.RunAllGather();
        if (!isLocalRequest && !wasUnsharded) unit.Reshard();

        int next = isForward ? use + 1 : use - 1;
        bool hasNextUnit = next >= 0 && next < uses.Length && uses[next] != uses[use];
        if (!prefetches || !hasNextUnit || IsFlaggedOnAnyRank(uses[next], Present)) return;
        prefetched = states[uses[next]].Unit;
        prefetched.StartUnshard(inBackground: true);
    }
}
