using System.Runtime.InteropServices;
using System.Text;
using Skein.Training.Checkpointing;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Detects silent data corruption, such as a flipped bit in memory, by comparing the hashes of tensors that several ranks replicate.
/// </summary>
internal static class ReplicaCheck
{
    /// <summary>Compares the replicated tensors within each of the strategy's process groups. Only hashes are sent. Collective.</summary>
    /// <param name="strategy">The strategy, which supplies the process groups.</param>
    /// <param name="parts">This rank's slices of the parameters and of the optimizer state.</param>
    /// <param name="step">The number of completed steps, for the error message.</param>
    /// <returns>Whether the check applies. False if there are several ranks, but they keep no identical replicas to compare.</returns>
    /// <exception cref="ReplicaMismatchException">A tensor differs between ranks.</exception>
    public static bool Run(Strategy strategy, IEnumerable<StateTensor> parts, long step)
    {
        TensorHash[] localHashes =
            [.. parts.Where(static part => part.Placement.Rule == StateRule.Placed && part.FollowsParameter).Select(TensorHash.Of)];
        bool hasReplicas = false;
        Mismatch? mismatch = null;
        ProcessGroup[] groups = [.. strategy.Others.Groups.Where(static group => group.WorldSize > 1)];
        foreach (ProcessGroup group in groups) hasReplicas |= Compare(group, localHashes, ref mismatch);
        // In a device mesh, only the ranks that hold the same part of the model have seen the mismatch.
        if (groups.Length > 1) mismatch = ValueCollectives.AllGather(groups, mismatch).Values.OfType<Mismatch>().FirstOrDefault();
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

    /// <summary>
    /// All-gathers the hashes within one group, and sets <paramref name="mismatch"/> to the first tensor that differs. Collective.
    /// </summary>
    /// <returns>Whether at least two ranks hold the same tensor slice.</returns>
    private static bool Compare(ProcessGroup group, TensorHash[] localHashes, ref Mismatch? mismatch)
    {
        ulong[] keysAndHashes = [.. localHashes.SelectMany(static copy => (ulong[])[copy.Key, copy.Hash])];
        byte[][] bytesByRank = Replicas.Exchange(group, MemoryMarshal.AsBytes(keysAndHashes.AsSpan()).ToArray(), "hashes");
        var copiesByKey = new OrderedDictionary<ulong, List<(int Rank, ulong Hash)>>();
        foreach ((int rank, byte[] bytes) in bytesByRank.Index())
        {
            foreach (ulong[] pair in MemoryMarshal.Cast<byte, ulong>(bytes).ToArray().Chunk(2))
            {
                copiesByKey.TryAdd(pair[0], []);
                copiesByKey[pair[0]].Add((rank, Hash: pair[1]));
            }
        }

        // The keys are in the same order on every rank, so all ranks find the same first mismatch.
        foreach ((ulong key, List<(int Rank, ulong Hash)> copies) in copiesByKey)
        {
            if (copies.TrueForAll(copy => copy.Hash == copies[0].Hash)) continue;
            // Only the ranks that hold the tensor know its name.
            string[][] names = Replicas.Exchange(group, [localHashes.FirstOrDefault(copy => copy.Key == key)?.Name ?? ""]);
            string name = names.First(static lines => lines.Length > 0)[0];
            mismatch ??= new Mismatch(
                name, [.. copies.Select(copy => group.Members[copy.Rank])], [.. copies.Select(static copy => copy.Hash)]);
            break;
        }

        return copiesByKey.Values.Any(static copies => copies.Count > 1);
    }

    /// <summary>A tensor that differs between ranks, with the global ranks that hold it and their hashes.</summary>
    private sealed record Mismatch(string Name, int[] Ranks, ulong[] Hashes);

    /// <summary>The hash of this rank's slice of a tensor.</summary>
    /// <param name="Name">The tensor's name.</param>
    /// <param name="Key">A hash of the name and the slice, which identifies the same slice on other ranks.</param>
    /// <param name="Hash">The hash of the slice's values.</param>
    private sealed record TensorHash(string Name, ulong Key, ulong Hash)
    {
        public static TensorHash Of(StateTensor part) => new(
            part.Name, Fingerprint.Of(Encoding.UTF8.GetBytes($"{part.Name} {part.Placement.Slice}")), Replicas.Hash(part.Value));
    }
}
