namespace Skein.Workloads.Recovery;

/// <summary>Consecutive rows of a split.</summary>
internal readonly record struct RowSpan(int First, int Count)
{
    public int End => First + Count;

    public static implicit operator RowSpan((int First, int Count) range) => new(range.First, range.Count);

    public bool Contains(int row) => row >= First && row < End;

    public bool Overlaps(RowSpan other) => Math.Max(First, other.First) < Math.Min(End, other.End);
}

/// <summary>Brings ranges of rows from the ranks that hold them to the ranks that want them. Every rank makes the same plan.</summary>
internal sealed class RangeTransfer
{
    // Bounds the buffers of one exchange.
    private const int RoundValues = 4 << 20;

    private readonly ReadingGroup group;
    private readonly List<Piece> pieces = [];
    private readonly List<RowSpan> gaps = [];

    private RangeTransfer(ReadingGroup group) => this.group = group;

    /// <summary>The rows that some rank wants and none holds.</summary>
    public IReadOnlyList<RowSpan> Gaps => gaps;

    /// <summary>Plans a transfer, given this rank's ranges. Collective.</summary>
    public static RangeTransfer Plan(ReadingGroup group, RowSpan[] held, RowSpan[] wanted)
    {
        RowSpan[][] holdings = group.Gather(held);
        RowSpan[][] wishes = group.Gather(wanted);
        var transfer = new RangeTransfer(group);
        for (int receiver = 0; receiver < group.Size; receiver++)
        {
            foreach (RowSpan range in wishes[receiver]) transfer.Assign(receiver, range, holdings);
        }

        return transfer;
    }

    /// <summary>Moves the values of the rows. Collective.</summary>
    /// <param name="stride">The number of values in a row.</param>
    /// <param name="read">Returns rows that lie within one held range.</param>
    /// <param name="write">Takes rows that lie within one wanted range, with the index of the first.</param>
    public void Run<T>(int stride, Func<RowSpan, T[]> read, Action<int, T[]> write)
        where T : unmanaged
    {
        int maxRows = Math.Max(1, RoundValues / group.Size / stride);
        Dictionary<(int From, int To), RowSpan[]> queues = pieces.GroupBy(static piece => (piece.From, piece.To))
            .ToDictionary(static pair => pair.Key, pair => pair.SelectMany(piece => Cut(piece.Rows, maxRows)).ToArray());
        int rounds = queues.Values.Select(static queue => queue.Length).DefaultIfEmpty().Max();
        for (int round = 0; round < rounds; round++)
        {
            var sent = new T[group.Size][];
            for (int to = 0; to < sent.Length; to++) sent[to] = FindDue(group.Rank, to, round) is { } rows ? read(rows) : [];
            T[][] received = group.Size == 1 ? sent : group.Exchange(sent);
            for (int from = 0; from < received.Length; from++)
            {
                if (FindDue(from, group.Rank, round) is { } rows) write(rows.First, received[from]);
            }
        }

        RowSpan? FindDue(int from, int to, int round) =>
            queues.TryGetValue((from, to), out RowSpan[]? queue) && round < queue.Length ? queue[round] : null;
    }

    private static IEnumerable<RowSpan> Cut(RowSpan rows, int max)
    {
        for (long first = rows.First; first < rows.End; first += max) yield return new((int)first, (int)Math.Min(max, rows.End - first));
    }

    private void Assign(int receiver, RowSpan range, RowSpan[][] holdings)
    {
        // The receiver's own rows come first, and the other ranks share the sending.
        (int Rank, RowSpan Rows)[] sources =
        [
            .. from offset in Enumerable.Range(0, holdings.Length)
               let rank = (receiver + offset) % holdings.Length
               from rows in holdings[rank]
               where rows.Overlaps(range)
               select (rank, rows),
        ];
        for (int first = range.First; first < range.End;)
        {
            int chosen = Array.FindIndex(sources, source => source.Rows.Contains(first));
            int end = chosen < 0 ? range.End : Math.Min(range.End, sources[chosen].Rows.End);
            // A piece or a gap ends where a better source begins.
            foreach ((_, RowSpan better) in chosen < 0 ? sources : sources[..chosen])
            {
                if (better.First > first) end = Math.Min(end, better.First);
            }

            if (chosen < 0) gaps.Add(new(first, end - first));
            else pieces.Add(new(sources[chosen].Rank, receiver, new(first, end - first)));
            first = end;
        }
    }

    private sealed record Piece(int From, int To, RowSpan Rows);
}
