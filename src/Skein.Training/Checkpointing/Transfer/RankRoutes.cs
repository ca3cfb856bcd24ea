using static Skein.Training.Checkpointing.Transfer.StateMessages;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>
/// Routes messages between any two ranks of a device mesh, which has one process group for each axis but none for all ranks. A message
/// moves along one axis after the other. Ranks are numbered as in <see cref="ValueCollectives.AllGather"/>, with the first axis varying
/// fastest.
/// </summary>
/// <param name="groups">This rank's process groups, one for each axis.</param>
internal sealed class RankRoutes(ProcessGroup[] groups)
{
    /// <summary>This rank's number in the mesh.</summary>
    public int Rank { get; } = Enumerable.Reverse(groups).Aggregate(0, static (outer, group) => (outer * group.WorldSize) + group.Rank);

    /// <summary>Returns the peers that this rank receives from and sends to on a path; two nulls if it is not on the path.</summary>
    /// <param name="from">The rank at which the path starts.</param>
    /// <param name="to">The rank at which the path ends.</param>
    /// <param name="isDirect">
    /// True crosses each axis in one hop. False hops by powers of two, which bounds a rank's connections, but makes other ranks forward.
    /// </param>
    public (Peer? Source, Peer? Target) FindNeighbours(int from, int to, bool isDirect)
    {
        Peer? source = null;
        int current = from;
        int stride = 1;
        foreach (ProcessGroup group in groups)
        {
            int goal = to / stride % group.WorldSize;
            for (int coordinate = current / stride % group.WorldSize; coordinate != goal;)
            {
                int distance = goal - coordinate;
                int lowestBit = distance & -distance;
                int hop = isDirect ? distance : Math.Sign(distance) * lowestBit;
                if (current == Rank) return (source, new(group, coordinate + hop));
                current += hop * stride;
                if (current == Rank) source = new(group, coordinate);
                coordinate += hop;
            }

            stride *= group.WorldSize;
        }

        return (source, null);
    }

    /// <summary>Moves a message along a path. Ranks that are not on it return at once.</summary>
    public void Relay(Span<byte> piece, int from, int to, bool isDirect)
    {
        (Peer? source, Peer? target) = FindNeighbours(from, to, isDirect);
        StateMessages.Relay(piece, source, target);
    }

    /// <summary>
    /// Lists the broadcasts that carry a value from a root to all ranks: for each axis, its group and the root's rank in it.
    /// </summary>
    public IEnumerable<Peer> ListRoots(int root)
    {
        foreach (ProcessGroup group in groups)
        {
            yield return new(group, root % group.WorldSize);
            root /= group.WorldSize;
        }
    }
}
