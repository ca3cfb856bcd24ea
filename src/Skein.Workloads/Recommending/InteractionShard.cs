using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Workloads.Recovery;

namespace Skein.Workloads.Recommending;

/// <summary>A user's name, and a number that orders the users as their first rows are ordered in the whole table.</summary>
internal readonly record struct NamedUser(string Name, long FirstRow);

/// <summary>The interactions of one rank's users, with one cell for each pair of a user and an item.</summary>
/// <param name="Users">The users, sorted. Higher ranks have the later ones.</param>
/// <param name="Training">The pairs to learn from. Repeated rows add their weights.</param>
/// <param name="HeldOut">The pairs that the log's rule holds out.</param>
/// <param name="Test">The pairs that only the test data has.</param>
/// <param name="Unsplit">All pairs, if the model learns them after it is scored; otherwise null.</param>
internal sealed record InteractionShard(Identifier[] Users, SparseRows Training, SparseRows HeldOut, SparseRows Test, SparseRows? Unsplit)
{
    private const int SideBits = 2, TrainingSide = 0, HeldOutSide = 1, TestSide = 2;

    /// <summary>The names of the <see cref="Users"/> for predictions; otherwise empty.</summary>
    public NamedUser[] Names { get; init; } = [];

    /// <summary>Returns the index of a cell for <see cref="Of"/>: the item and, in the low bits, the side of the split.</summary>
    public static int Mark(int item, bool isTest, bool isHeldOut) =>
        (item << SideBits) | (isTest ? TestSide : isHeldOut ? HeldOutSide : TrainingSide);

    /// <summary>Merges rows in place. A pair belongs to the first side on which it has a row, so none is learned and scored.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static InteractionShard Of(Identifier[] users, SparseRows rows, bool keepsUnsplit)
    {
        SparseRows? unsplit = keepsUnsplit ? Of(users, new(rows.Starts, Array.ConvertAll(rows.Cells, Trained)), false).Training : null;
        int[][] starts = [new int[rows.Starts.Length], new int[rows.Starts.Length], new int[rows.Starts.Length]];
        List<Cell> heldOut = [], test = [];
        int kept = 0;
        for (int user = 0; user < rows.Count; user++)
        {
            Span<Cell> cells = rows[user];
            MemoryMarshal.Cast<Cell, long>(cells).Sort();
            for (int at = 0; at < cells.Length;)
            {
                (int first, double weight) = (cells[at].Index, 0);
                for (; at < cells.Length && cells[at].Index >> SideBits == first >> SideBits; at++)
                {
                    if (cells[at].Index == first) weight += cells[at].Weight;
                }

                var merged = new Cell((float)Math.Min(weight, float.MaxValue), first >> SideBits);
                int side = first - (merged.Index << SideBits);
                if (side == TrainingSide) rows.Cells[kept++] = merged;
                else if (weight > 0) (side == HeldOutSide ? heldOut : test).Add(merged);
            }

            (starts[TrainingSide][user + 1], starts[HeldOutSide][user + 1], starts[TestSide][user + 1]) = (kept, heldOut.Count, test.Count);
        }

        return new(
            users, new(starts[TrainingSide], rows.Cells), new(starts[HeldOutSide], [.. heldOut]), new(starts[TestSide], [.. test]),
            unsplit);

        static Cell Trained(Cell cell) => cell with { Index = Mark(cell.Index >> SideBits, isTest: false, isHeldOut: false) };
    }

    /// <summary>Returns the shard of some records of <see cref="Pack"/>.</summary>
    public static InteractionShard Unpack(PackedRecord[] users, bool hasUnsplit)
    {
        Identifier[] identifiers = Array.ConvertAll(users, static user => user.Read<Identifier>(0)[0]);
        return new(identifiers, ReadRows(1), ReadRows(2), ReadRows(3), hasUnsplit ? ReadRows(4) : null);

        SparseRows ReadRows(int field)
        {
            var rows = SparseRows.Of(Array.ConvertAll(users, user => user.Read<Cell>(field).Length));
            for (int user = 0; user < users.Length; user++) users[user].Read<Cell>(field).CopyTo(rows[user]);
            return rows;
        }
    }

    /// <summary>Returns one record for each user, without the <see cref="Names"/>.</summary>
    public RecordWriter Pack()
    {
        var records = new RecordWriter();
        for (int user = 0; user < Users.Length; user++)
        {
            records.Begin(Users[user].Place);
            records.Add([Users[user]]);
            records.Add<Cell>(Training[user]);
            records.Add<Cell>(HeldOut[user]);
            records.Add<Cell>(Test[user]);
            if (Unsplit is not null) records.Add<Cell>(Unsplit[user]);
        }

        return records;
    }

    /// <summary>Returns a rank's own users. Workers that are threads of one process start from a shard of all users.</summary>
    public InteractionShard ShareOf(ReadingGroup group)
    {
        (int first, int end) = (UsersBefore(group.Rank), UsersBefore(group.Rank + 1));
        return end - first == Users.Length
            ? this
            : new(Users[first..end], Slice(Training), Slice(HeldOut), Slice(Test), Unsplit is null ? null : Slice(Unsplit));

        int UsersBefore(int rank) => Users.Count(user => group.OwnerOf(user.Place) < rank);

        SparseRows Slice(SparseRows rows) => rows with { Starts = rows.Starts[first..(end + 1)] };
    }

    /// <summary>Divides the users again, into consecutive shares in the order of their first rows. Collective.</summary>
    /// <returns>This rank's users in that order, each with their row of the histories.</returns>
    public ((string Name, int Row)[] Users, SparseRows Histories) InTableOrder(ReadingGroup group)
    {
        long[] firstRows = Array.ConvertAll(Names, static user => user.FirstRow);
        int[] sizes = Training.Sizes();
        var route = Route.ByRange(group, firstRows);
        (string, int)[] users = [.. route.Send(Array.ConvertAll(Names, static user => user.Name)).Select(static (name, at) => (name, at))];
        Array.Sort(route.Send(firstRows), users);
        return (users, SparseRows.Of(route.Send(sizes), route.Repeat(sizes).Send(Training.Cells[..Training.Starts[^1]])));
    }
}
