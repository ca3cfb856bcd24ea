using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Packs whole sequences into rows by best-fit decreasing (Ding et al. 2024, "Fewer truncations improve language modeling"). The rows
/// depend on the data alone.
/// </summary>
/// <remarks>The examples of a row do not attend to each other. <c>--batch-size</c> then counts rows, so an epoch has fewer steps.</remarks>
internal static class SequencePacking
{
    /// <param name="sequences">Sequences whose inputs each fit into a row.</param>
    /// <param name="context">The length of a row.</param>
    public static IEnumerable<IndexedSequence[]> Pack(IndexedSequence[] sequences, int context)
    {
        List<List<IndexedSequence>> rows = [];
        SortedSet<(int Room, int Row)> open = [];
        foreach (IndexedSequence sequence in sequences.OrderByDescending(static sequence => sequence.Length))
        {
            int inputs = sequence.Length - 1;
            // Min of an empty view is the default, which has no room.
            (int room, int row) = open.GetViewBetween((inputs, 0), (context, int.MaxValue)).Min;
            if (!open.Remove((room, row)))
            {
                (room, row) = (context, rows.Count);
                rows.Add([]);
            }

            rows[row].Add(sequence);
            if (room > inputs) open.Add((room - inputs, row));
        }

        return rows.Select(static row => row.ToArray());
    }
}
