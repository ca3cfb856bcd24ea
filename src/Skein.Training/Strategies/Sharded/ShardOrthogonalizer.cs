using Skein.Training.Backends;
using Skein.Training.Backends.Nccl;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Optimizers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// Orthogonalizes Muon's matrices under ZeRO. A rank holds only a piece of each matrix's direction (its momentum), but the Newton-Schulz
/// iteration needs the full matrix. So each matrix gets an owner rank: one all-to-all sends the pieces to the owner, the owner
/// orthogonalizes the matrix, and a second all-to-all returns the pieces of the result. Not thread-safe.
/// </summary>
/// <remarks>
/// Matrices of one shape form a "stack", which one owner orthogonalizes in a batch. To bound the memory, the stacks are processed in
/// "rounds", in each of which all owners compute at the same time. A round's pieces travel in one or more "exchanges", each of which is one
/// pair of all-to-alls. <see cref="OwnedStack"/> plans the rounds and exchanges identically on every rank.
/// </remarks>
/// <param name="group">The ranks that share the model.</param>
/// <param name="units">The model's sharding units: groups of parameters that are flattened and sharded together, as in FSDP.</param>
/// <param name="addWait">Receives the time spent in collectives.</param>
internal sealed class ShardOrthogonalizer(ProcessGroup group, IReadOnlyList<ShardedUnit> units, Action<TimeSpan> addWait) : IOrthogonalizer
{
    // Offloaded shards are on the CPU, and go through host memory with either backend.
    public Device? NcclDevice => units is [{ Shard.Flat.device_type: DeviceType.CPU }, ..] ? null : NcclBackend.FindDevice(group);

    public void Run(MatrixUpdate[] updates, MuonKernels kernels)
    {
        if (units.Any(static unit => !unit.Shard.IsSplit))
        {
            throw new NotSupportedException(
                "Muon was created over flat ZeRO shards, which span several parameters: use new Muon(parameters, learningRate), or "
                + "choose its matrices from parameters.ByName()");
        }

        ShardedMatrix[] matrices = ListMatricesOfAllRanks(updates);
        if (matrices.Length == 0) return;
        foreach (ShardedMatrix matrix in matrices) matrix.Local?.Shape = matrix.Shape;
        bool isBatched = MuonKernels.IsBatched(matrices[0].Unit.Shard.Flat);
        MatrixStack[] stacks = MatrixStack.Group(matrices.Select(static matrix => matrix.Shape), group.WorldSize, isBatched);
        foreach (OwnedStack[] round in OwnedStack.Schedule(stacks, group.WorldSize)) RunRound(round, matrices, kernels);
    }

    // Lists the matrices that any rank updates, since a rank's optimizer does not know those that lie entirely in other shards.
    private ShardedMatrix[] ListMatricesOfAllRanks(MatrixUpdate[] updates)
    {
        Dictionary<Tensor, MatrixUpdate> byPiece = updates.ToDictionary(static update => update.Parameter, ModelParameters.Identity);
        Dictionary<string, MatrixUpdate> byName = [];
        foreach (ParameterHolder holder in units.SelectMany(static unit => unit.Shard.Holders))
        {
            if (byPiece.TryGetValue(holder.Parameter, out MatrixUpdate? update)) byName.Add(holder.Pieces[0].Name, update);
        }

        ShardedMatrix[] all =
        [
            .. units.SelectMany(unit => unit.Parameters
                .Select((entry, index) => new ShardedMatrix(unit, index, byName.GetValueOrDefault(entry.Name)))),
        ];
        bool[] isUpdatedLocally = Array.ConvertAll(all, static matrix => matrix.Local is not null);
        bool[] isUpdated;
        using (new CommunicationTimer(addWait)) isUpdated = ValueCollectives.AnyTrue(group, isUpdatedLocally);
        return [.. all.Where((_, index) => isUpdated[index])];
    }

    /// <summary>Orthogonalizes one round: the stacks of equally shaped matrices that the owners compute at the same time.</summary>
    private void RunRound(OwnedStack[] round, ShardedMatrix[] matrices, MuonKernels kernels)
    {
        OwnedStack[][] exchanges = [.. OwnedStack.SplitIntoExchanges(round, CountLargestPart, OwnedStack.MaxInExchange)];
        // 1. Send the pieces to their owners.
        TensorCall[] toOwners = Array.ConvertAll(exchanges, exchange => PackDirections(exchange, matrices, kernels));
        RunAllToAlls(toOwners);
        // 2. Orthogonalize the stacks that this rank owns, in the receive buffers.
        foreach ((OwnedStack[] exchange, TensorCall call) in exchanges.Zip(toOwners)) OrthogonalizeLocal(exchange, call, matrices, kernels);
        // 3. Send the results back, into the buffers that the pieces came from.
        RunAllToAlls(Array.ConvertAll(toOwners, static call => call.Reverse()));
        foreach (TensorCall call in toOwners) call.Output.Dispose();

        long CountLargestPart(MatrixStack stack) => stack.Pick(matrices).Sum(static matrix => matrix.LargestPiece);
    }

    /// <summary>Returns the all-to-all that sends this rank's pieces to their owners. Its reverse replaces them with the results.</summary>
    private TensorCall PackDirections(OwnedStack[] exchange, ShardedMatrix[] matrices, MuonKernels kernels)
    {
        var sendCounts = new long[group.WorldSize];
        var receiveCounts = new long[group.WorldSize];
        foreach ((MatrixStack stack, int owner) in exchange)
        {
            foreach (ShardedMatrix matrix in stack.Pick(matrices))
            {
                sendCounts[owner] += matrix.CountOn(group.Rank);
                if (owner != group.Rank) continue;
                for (int rank = 0; rank < receiveCounts.Length; rank++) receiveCounts[rank] += matrix.CountOn(rank);
            }
        }

        MatrixUpdate[] local =
            [.. exchange.SelectMany(static owned => owned.Stack.Indices).Select(index => matrices[index].Local).OfType<MatrixUpdate>()];
        Device device = matrices[0].Unit.Shard.Flat.device;
        Tensor pieces = empty(sendCounts.Sum(), float32, device);
        kernels.WriteDirections(local, pieces);
        // The updates will read their results from the send buffer, once the reverse all-to-all has overwritten it.
        MatrixUpdate.SetResults(local, pieces);
        return TensorCall.AllToAll(pieces, sendCounts, empty(receiveCounts.Sum(), float32, device), receiveCounts);
    }

    /// <summary>Returns the offset in elements of each rank's part, given the parts' sizes in bytes.</summary>
    private static long[] FindOffsets(long[] bytes)
    {
        var offsets = new long[bytes.Length];
        for (int rank = 1; rank < bytes.Length; rank++) offsets[rank] = offsets[rank - 1] + (bytes[rank - 1] / sizeof(float));
        return offsets;
    }

    /// <summary>Replaces the pieces that an all-to-all has brought to this rank with those of the results.</summary>
    private void OrthogonalizeLocal(OwnedStack[] exchange, TensorCall call, ShardedMatrix[] matrices, MuonKernels kernels)
    {
        using DisposeScope scope = NewDisposeScope();
        MatrixStack[] local = [.. exchange.Where(owned => owned.Owner == group.Rank).Select(static owned => owned.Stack)];
        // The buffer is ordered by sender and then by matrix. A full matrix is the concatenation of one piece from each sender.
        long[] offsets = FindOffsets(call.Counts!);
        Tensor gathered = call.Output;
        Tensor[][] pieces = Array.ConvertAll(local, stack => SliceNextPieces(stack.Pick(matrices), gathered, offsets));
        MatrixShape[] shapes = Array.ConvertAll(local, static stack => stack.Shape);
        kernels.PlanThreads(shapes, areOnCpu: gathered.device_type == DeviceType.CPU).ForEach(shapes, index =>
        {
            Tensor result = kernels.Orthogonalize(cat(pieces[index]), shapes[index]);
            long[] lengths = Array.ConvertAll(pieces[index], static piece => piece.numel());
            Foreach.Copy(pieces[index], result.split(lengths));
        });
    }

    /// <summary>Returns the pieces of a stack that start at each rank's offset, and advances the offsets past them.</summary>
    private static Tensor[] SliceNextPieces(ShardedMatrix[] stack, Tensor gathered, long[] offsets)
    {
        List<Tensor> pieces = [];
        foreach (ShardedMatrix matrix in stack)
        {
            for (int rank = 0; rank < offsets.Length; rank++)
            {
                long count = matrix.CountOn(rank);
                if (count > 0) pieces.Add(gathered.narrow(0, offsets[rank], count));
                offsets[rank] += count;
            }
        }

        return [.. pieces];
    }

    private void RunAllToAlls(TensorCall[] calls)
    {
        using var timer = new CommunicationTimer(addWait);
        TensorBackend backend = NcclDevice is { } gpu ? TensorBackend.Of(group, gpu, TensorCallKind.AllToAll) : new HostBackend(group);
        foreach (TensorCall call in calls) backend.Run(call);
    }

    /// <summary>A unit's parameter, with the update of this rank's piece if it has one.</summary>
    private readonly record struct ShardedMatrix(ShardedUnit Unit, int Index, MatrixUpdate? Local)
    {
        public MatrixShape Shape => MatrixShape.Of(Unit.Parameters[Index].Parameter.shape);

        /// <summary>An upper bound of <see cref="CountOn"/>, which is the same on all ranks.</summary>
        public long LargestPiece => Math.Min(Shape.Length, Unit.Shard.Flat.numel());

        /// <summary>Returns the number of the matrix's elements in a rank's shard.</summary>
        public long CountOn(int rank) => Unit.CountInShard(Index, rank);
    }
}
