using Skein.Collectives;
using static Skein.Training.Checkpointing.StateMessages;

namespace Skein.Training.Checkpointing;

/// <summary>The paths between ranks in the numbering of <see cref="Agreement.Gather"/>: along one axis of a mesh after the other.</summary>
/// <param name="groups">The ranks that train together.</param>
internal sealed class RankRoutes(ProcessGroup[] groups)
{
    /// <summary>This rank's number.</summary>
    public int Rank { get; } = Enumerable.Reverse(groups).Aggregate(0, static (outer, group) => (outer * group.WorldSize) + group.Rank);

    /// <summary>Returns this rank's neighbours on a path; two nulls if it is not on it.</summary>
    /// <param name="from">The first rank.</param>
    /// <param name="to">The last rank.</param>
    /// <param name="isDirect">False hops by powers of two, which bounds a rank's connections, but makes others forward.</param>
    public (Peer? Source, Peer? Target) FindNeighbours(int from, int to, bool isDirect)
    {
        Peer? source = null;
        int stride = 1;
        foreach (ProcessGroup group in groups)
        {
            int goal = to / stride % group.WorldSize;
            for (int coordinate = from / stride % group.WorldSize; coordinate != goal;)
            {
                int distance = goal - coordinate;
                int hop = isDirect ? distance : Math.Sign(distance) * (distance & -distance);
                if (from == Rank) return (source, new(group, coordinate + hop));
                from += hop * stride;
                if (from == Rank) source = new(group, coordinate);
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

    /// <summary>Lists the groups along which a value spreads to all ranks, each with the root's rank in it.</summary>
    public IEnumerable<Peer> ListRoots(int root)
    {
        foreach (ProcessGroup group in groups)
        {
            yield return new(group, root % group.WorldSize);
            root /= group.WorldSize;
        }
    }
}
