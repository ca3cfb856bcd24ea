using System.Diagnostics;
using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Orthogonalizes Muon's matrices under ZeRO. The momentum stays sharded: one all-to-all brings the pieces of each direction to the
/// matrix's owner, and a second returns the pieces of the result. Both go through host memory. Not thread-safe.
/// </summary>
/// <param name="group">The ranks that share the model.</param>
/// <param name="units">The model's units.</param>
/// <param name="addWait">Receives the time spent in collectives.</param>
internal sealed class ShardOrthogonalizer(ProcessGroup group, IReadOnlyList<ShardedUnit> units, Action<TimeSpan> addWait) : IOrthogonalizer
{
    public void Run(IReadOnlyList<MatrixUpdate> updates)
    {
        if (units.Any(static unit => !unit.Shard.IsSplit))
        {
            throw new NotSupportedException(
                "Muon was created over flat ZeRO shards, which span several parameters: use new Muon(parameters, learningRate), or "
                + "choose its matrices from parameters.ByName()");
        }

        ShardedMatrix[] matrices = AgreeOnMatrices(updates);
        MatrixShape[] shapes = Array.ConvertAll(matrices, static one => MatrixShape.Of(one.Unit.Parameters[one.Index].Parameter.shape));
        foreach (OwnedMatrix[] round in OwnedMatrix.Schedule(shapes, group.WorldSize)) RunRound(round, matrices);
    }

    // A rank's optimizer knows nothing of a matrix that lies wholly in other ranks' shards.
    private ShardedMatrix[] AgreeOnMatrices(IReadOnlyList<MatrixUpdate> updates)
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
        long start = Stopwatch.GetTimestamp();
        bool[] isUpdated = Agreement.Any(group, Array.ConvertAll(all, static one => one.Local is not null));
        addWait(Stopwatch.GetElapsedTime(start));
        return [.. all.Where((_, index) => isUpdated[index])];
    }

    private void RunRound(OwnedMatrix[] round, ShardedMatrix[] matrices)
    {
        var sent = new int[group.WorldSize];
        foreach (OwnedMatrix matrix in round) sent[matrix.Owner] += matrices[matrix.Index].CountOn(group.Rank);
        Tensor pieces = empty(sent.Sum(), float32, CPU);
        long offset = 0;
        foreach (OwnedMatrix matrix in round)
        {
            if (matrices[matrix.Index].Local is not { } update) continue;
            using Tensor direction = update.ComputeDirection();
            update.Shape = matrix.Shape;
            // The second exchange overwrites the direction with the result.
            update.Orthogonalized = pieces.narrow(0, offset, direction.numel());
            HostStaging.Download(direction, update.Orthogonalized);
            offset += direction.numel();
        }

        OwnedMatrix[] owned = Array.FindAll(round, matrix => matrix.Owner == group.Rank);
        int[] received = [.. Enumerable.Range(0, group.WorldSize).Select(rank => owned.Sum(one => matrices[one.Index].CountOn(rank)))];
        using Tensor gathered = empty(received.Sum(), float32, CPU);
        Exchange(pieces, sent, gathered, received);
        int[] offsets = [.. received.Select((_, rank) => received.Take(rank).Sum())];
        foreach (OwnedMatrix matrix in owned) OrthogonalizeInPlace(matrices[matrix.Index], matrix.Shape, gathered, offsets);
        Exchange(gathered, received, pieces, sent);
    }

    /// <summary>Replaces the pieces of a matrix that start at each rank's offset, and advances the offsets past them.</summary>
    private static void OrthogonalizeInPlace(ShardedMatrix matrix, MatrixShape shape, Tensor gathered, int[] offsets)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor[] pieces = [.. offsets.Select((offset, rank) => gathered.narrow(0, offset, matrix.CountOn(rank)))];
        Tensor direction = HostStaging.ToDevice(cat(pieces), matrix.Unit.Shard.Whole.device);
        Tensor result = HostStaging.ToHost(NewtonSchulz.Orthogonalize(direction, shape));
        long start = 0;
        foreach ((int rank, Tensor piece) in pieces.Index())
        {
            int count = matrix.CountOn(rank);
            piece.copy_(result.narrow(0, start, count));
            start += count;
            offsets[rank] += count;
        }
    }

    private void Exchange(Tensor input, int[] sent, Tensor output, int[] received)
    {
        long start = Stopwatch.GetTimestamp();
        group.AllToAll<float>(TensorMemory.Span<float>(input), TensorMemory.Span<float>(output), sent, received);
        addWait(Stopwatch.GetElapsedTime(start));
    }

    /// <summary>A unit's parameter, with the update of this rank's piece if it has one.</summary>
    private readonly record struct ShardedMatrix(ShardedUnit Unit, int Index, MatrixUpdate? Local)
    {
        public int CountOn(int rank) => checked((int)Unit.CountInShard(Index, rank));
    }
}
