using System.Buffers;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Workloads.Recommending;

/// <summary>
/// Sums the equations of an item whose users are on many ranks, to the same bits on any number of them. The range of the users' hashes is
/// halved until a part has few of the item's users, and the parts' sums are added pairwise. A rank sends one sum for each largest part that
/// it owns whole, and its users' vectors for a smallest part that it shares. So a popular item costs a few matrices for each rank, and a
/// rare one a vector for each interaction. Thread-safe.
/// </summary>
/// <remarks>
/// With 64 factors, a popular item costs a rank one matrix of 8 KiB if the number of ranks is a power of two, and otherwise several. After
/// solving the items, the ranks all-gather their vectors.
/// </remarks>
/// <param name="group">The ranks. No call is collective.</param>
/// <param name="users">This rank's users, sorted.</param>
/// <param name="vectors">Their vectors.</param>
/// <param name="constants">The confidence of a cell.</param>
internal sealed class UserSums(ReadingGroup group, Identifier[] users, float[] vectors, AlsConstants constants)
{
    /// <summary>A part is halved if it is expected to have so many users.</summary>
    public const int UsersToHalve = 128;

    /// <summary>Appends this rank's contribution to an item.</summary>
    /// <param name="own">The item's cells on this rank, in the order of the users.</param>
    /// <param name="total">Their number on all ranks.</param>
    /// <param name="message">For the rank that solves the item.</param>
    public void Write(ReadOnlySpan<Cell> own, long total, ArrayBufferWriter<float> message) => Write(own, Part.Whole(total), message);

    /// <summary>Sums the contributions of all ranks to an item.</summary>
    /// <param name="sum">Zeros, which receive it.</param>
    /// <param name="total">The number of the item's cells.</param>
    /// <param name="messages">What the ranks have written.</param>
    /// <param name="positions">The start of each rank's contribution, which moves to its end.</param>
    public void Read(in NormalEquations sum, long total, float[] messages, Span<int> positions) =>
        Read(sum, Part.Whole(total), messages, positions);

    /// <summary>Returns the same sum without a message, if this rank has all cells.</summary>
    public void Sum(in NormalEquations sum, ReadOnlySpan<Cell> all) => Sum(sum, all, Part.Whole(all.Length));

    private void Sum(in NormalEquations sum, ReadOnlySpan<Cell> cells, Part part)
    {
        if (part.IsSmallest)
        {
            sum.Add(vectors, cells, constants.Factors);
            return;
        }

        int middle = CountBefore(cells, part.Upper.First);
        Sum(sum, cells[..middle], part.Lower);
        using var upper = new NormalEquations(constants);
        Sum(upper, cells[middle..], part.Upper);
        sum.Add(upper.Values);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Write(ReadOnlySpan<Cell> cells, Part part, ArrayBufferWriter<float> message)
    {
        (int first, int last, int width) = (group.OwnerOf(part.First), group.OwnerOf(part.Last), constants.Factors);
        if (group.Rank < first || group.Rank > last) return;
        if (first == last)
        {
            using var sum = new NormalEquations(constants);
            Sum(sum, cells, part);
            message.Advance(sum.Pack(message.GetSpan(sum.Values.Length)));
        }
        else if (part.IsSmallest)
        {
            // The number of cells, and then the weight and the vector of each.
            Span<float> target = message.GetSpan(1 + (cells.Length * (1 + width)));
            MemoryMarshal.Cast<float, int>(target)[0] = cells.Length;
            int at = 1;
            foreach (Cell cell in cells)
            {
                target[at] = cell.Weight;
                vectors.AsSpan(cell.Index * width, width).CopyTo(target[(at + 1)..]);
                at += 1 + width;
            }

            message.Advance(at);
        }
        else
        {
            int middle = CountBefore(cells, part.Upper.First);
            Write(cells[..middle], part.Lower, message);
            Write(cells[middle..], part.Upper, message);
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Read(in NormalEquations sum, Part part, float[] messages, Span<int> positions)
    {
        (int first, int last) = (group.OwnerOf(part.First), group.OwnerOf(part.Last));
        if (first == last) positions[first] += sum.Unpack(messages.AsSpan(positions[first]));
        else if (part.IsSmallest) ReadVectors(sum, messages, positions[first..(last + 1)]);
        else
        {
            Read(sum, part.Lower, messages, positions);
            using var upper = new NormalEquations(constants);
            Read(upper, part.Upper, messages, positions);
            sum.Add(upper.Values);
        }
    }

    private void ReadVectors(in NormalEquations sum, float[] messages, Span<int> positions)
    {
        ReadOnlySpan<int> counts = MemoryMarshal.Cast<float, int>(messages.AsSpan());
        int total = 0, next = 0;
        foreach (int position in positions) total += counts[position];
        Cell[] cells = ArrayPool<Cell>.Shared.Rent(total);
        foreach (ref int at in positions)
        {
            for (int left = counts[at++]; left > 0; left--, at += 1 + constants.Factors) cells[next++] = new(messages[at], at + 1);
        }

        sum.Add(messages, cells.AsSpan(0, total), spacing: 1);
        ArrayPool<Cell>.Shared.Return(cells);
    }

    private int CountBefore(ReadOnlySpan<Cell> cells, ulong place)
    {
        (int low, int high) = (0, cells.Length);
        while (low < high)
        {
            int middle = (low + high) >>> 1;
            if (users[cells[middle].Index].Place < place) low = middle + 1;
            else high = middle;
        }

        return low;
    }

    /// <summary>A range of <see cref="Identifier.Place"/>, and the number of the item's users that it is expected to have.</summary>
    private readonly record struct Part(ulong First, ulong Last, long Users)
    {
        public bool IsSmallest => Users < UsersToHalve;

        public Part Lower => new(First, First + ((Last - First) / 2), Users / 2);

        public Part Upper => new(Lower.Last + 1, Last, Users / 2);

        public static Part Whole(long users) => new(0, ulong.MaxValue, users);
    }
}
