using System.Runtime.InteropServices;
using System.Text;
using Skein.Collectives;
using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <summary>Finds ranks whose copies of what all should hold have come apart, as by a fault of memory that nothing reports.</summary>
internal static class ReplicaCheck
{
    /// <summary>Compares what ranks that train together hold in common. Only hashes travel. Collective.</summary>
    /// <param name="strategy">Theirs.</param>
    /// <param name="parts">What this rank has of the model and the optimizer's state.</param>
    /// <param name="step">The step after which it is so.</param>
    /// <returns>False if there are several ranks, but they keep no identical replicas.</returns>
    /// <exception cref="ReplicaMismatchException">It differs somewhere.</exception>
    public static bool Run(Strategy strategy, IEnumerable<StateTensor> parts, long step)
    {
        TensorHash[] localHashes = [.. parts.Where(static part => part.Placement.Rule == StateRule.Placed && part.FollowsParameter).Select(TensorHash.Of)];
        bool hasReplicas = false;
        Mismatch? mismatch = null;
        ProcessGroup[] groups = [.. strategy.Others.Groups.Where(static group => group.WorldSize > 1)];
        foreach (ProcessGroup group in groups) hasReplicas |= Compare(group, localHashes, ref mismatch);
        // In a mesh only those with the same part of the model have seen it.
        if (groups.Length > 1) mismatch = Agreement.Gather(groups, mismatch).All.OfType<Mismatch>().FirstOrDefault();
        if (mismatch is not null)
        {
            var error = new ReplicaMismatchException(step, mismatch.Name, [.. mismatch.Ranks.Zip(mismatch.Hashes)]);
            strategy.Others.ExplainLeaving(error);
            throw error;
        }

        return (hasReplicas && !strategy.AveragesParameters) || IsAlone(strategy);
    }

    private static bool IsAlone(Strategy strategy) =>
        strategy.WorldSize == 1 && strategy.Others.Groups.All(static group => group.WorldSize == 1);

    /// <returns>Whether some ranks have something in common.</returns>
    private static bool Compare(ProcessGroup group, TensorHash[] localHashes, ref Mismatch? mismatch)
    {
        ulong[] mine = [.. localHashes.SelectMany(static copy => (ulong[])[copy.Key, copy.Hash])];
        byte[][] bytesByRank = Replicas.Exchange(group, MemoryMarshal.AsBytes(mine.AsSpan()).ToArray(), "hashes");
        var places = new OrderedDictionary<ulong, List<(int Rank, ulong Hash)>>();
        foreach ((int rank, byte[] bytes) in bytesByRank.Index())
        {
            foreach (ulong[] copy in MemoryMarshal.Cast<byte, ulong>(bytes).ToArray().Chunk(2))
            {
                places.TryAdd(copy[0], []);
                places[copy[0]].Add((rank, copy[1]));
            }
        }

        // In the order of the first rank that has it: the same one on all.
        foreach ((ulong place, List<(int Rank, ulong Hash)> copies) in places)
        {
            if (copies.TrueForAll(copy => copy.Hash == copies[0].Hash)) continue;
            // Ranks that do not hold it have no name for it.
            string[][] names = Replicas.Exchange(group, [localHashes.FirstOrDefault(copy => copy.Key == place)?.Name ?? ""]);
            string name = names.First(static lines => lines.Length > 0)[0];
            mismatch ??= new Mismatch(
                name, [.. copies.Select(copy => group.Members[copy.Rank])], [.. copies.Select(static copy => copy.Hash)]);
            break;
        }

        return places.Values.Any(static copies => copies.Count > 1);
    }

    /// <summary>A tensor of which the job's ranks have these hashes.</summary>
    private sealed record Mismatch(string Name, int[] Ranks, ulong[] Hashes);

    /// <param name="Name">The tensor's.</param>
    /// <param name="Key">Stands for the name and the slice.</param>
    /// <param name="Hash">Of the values.</param>
    private sealed record TensorHash(string Name, ulong Key, ulong Hash)
    {
        public static TensorHash Of(StateTensor part) => new(
            part.Name, Fingerprint.Of(Encoding.UTF8.GetBytes($"{part.Name} {part.Placement.Slice}")), Replicas.Hash(part.Value));
    }
}
