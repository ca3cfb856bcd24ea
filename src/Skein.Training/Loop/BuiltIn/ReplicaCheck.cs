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
        Copy[] localHashes = [.. parts.Where(static part => part.Placement.Rule == StateRule.Placed && part.FollowsParameter).Select(Copy.Of)];
        bool hasCommon = false;
        Mismatch? found = null;
        ProcessGroup[] groups = [.. strategy.Others.Groups.Where(static group => group.WorldSize > 1)];
        foreach (ProcessGroup group in groups) hasCommon |= Compare(group, localHashes, ref found);
        // In a mesh only those with the same part of the model have seen it.
        if (groups.Length > 1) found = Agreement.Gather(groups, found).All.OfType<Mismatch>().FirstOrDefault();
        if (found is not null)
        {
            var error = new ReplicaMismatchException(step, found.Name, [.. found.Ranks.Zip(found.Hashes)]);
            strategy.Others.ExplainLeaving(error);
            throw error;
        }

        return (hasCommon && !strategy.AveragesParameters) || IsAlone(strategy);
    }

    private static bool IsAlone(Strategy strategy) =>
        strategy.WorldSize == 1 && strategy.Others.Groups.All(static group => group.WorldSize == 1);

    /// <returns>Whether some ranks have something in common.</returns>
    private static bool Compare(ProcessGroup group, Copy[] localHashes, ref Mismatch? found)
    {
        ulong[] mine = [.. localHashes.SelectMany(static copy => (ulong[])[copy.Place, copy.Hash])];
        byte[][] everyone = Replicas.Exchange(group, MemoryMarshal.AsBytes(mine.AsSpan()).ToArray(), "hashes");
        var places = new OrderedDictionary<ulong, List<(int Rank, ulong Hash)>>();
        foreach ((int rank, byte[] bytes) in everyone.Index())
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
            string[][] names = Replicas.Exchange(group, [localHashes.FirstOrDefault(copy => copy.Place == place)?.Name ?? ""]);
            string name = names.First(static lines => lines.Length > 0)[0];
            found ??= new Mismatch(
                name, [.. copies.Select(copy => group.Members[copy.Rank])], [.. copies.Select(static copy => copy.Hash)]);
            break;
        }

        return places.Values.Any(static copies => copies.Count > 1);
    }

    /// <summary>A tensor of which the job's ranks have these hashes.</summary>
    private sealed record Mismatch(string Name, int[] Ranks, ulong[] Hashes);

    /// <param name="Name">The tensor's.</param>
    /// <param name="Place">Stands for the name and the slice.</param>
    /// <param name="Hash">Of the values.</param>
    private sealed record Copy(string Name, ulong Place, ulong Hash)
    {
        public static Copy Of(StateTensor part) => new(
            part.Name, Fingerprint.Of(Encoding.UTF8.GetBytes($"{part.Name} {part.Placement.Slice}")), Replicas.Hash(part.Value));
    }
}
