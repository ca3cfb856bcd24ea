namespace Skein.Training.CustomLoops;

/// <summary>
/// Restores the data's order in rows that each rank has collected over a pass. They arrive as rank 0's part of every batch, then rank 1's
/// and so on, and belong in the order of the batches.
/// </summary>
internal static class PassOrder
{
    /// <summary>Returns the indices of the gathered rows in the data's order, without those of dummies.</summary>
    /// <param name="counts">Every rank's number of gathered rows.</param>
    /// <param name="passes">For each pass that the rows may describe, latest first, every rank's <see cref="LoopPass.Parts"/>.</param>
    /// <returns>Null unless the rows are the same number for each sample of one of the passes.</returns>
    public static long[]? Find(long[] counts, IEnumerable<int[][]> passes)
    {
        // One row for each sample of a large pass could also be several rows for each sample of a small one.
        (int[][]? parts, long rowsPerSample) = passes
            .Select(pass => (Parts: pass, Rows: CountRowsPerSample(counts, pass)))
            .Where(static match => match.Rows > 0)
            .OrderBy(static match => match.Rows)
            .FirstOrDefault();
        return parts is null ? null : ListRows(counts, parts, rowsPerSample);
    }

    // Returns 0 if the counts are no common multiple of the ranks' samples.
    private static long CountRowsPerSample(long[] counts, int[][] parts)
    {
        long[] samples = Array.ConvertAll(parts, static rank => rank.Sum(static part => (long)Math.Abs(part)));
        if (samples.Sum() == 0) return 0;
        long rows = counts.Sum() / samples.Sum();
        return counts.SequenceEqual(samples.Select(count => count * rows)) ? rows : 0;
    }

    private static long[] ListRows(long[] counts, int[][] parts, long rowsPerSample)
    {
        long[] next = new long[counts.Length];
        for (int rank = 1; rank < counts.Length; rank++) next[rank] = next[rank - 1] + counts[rank - 1];

        List<long> rows = [];
        int batches = parts.Max(static rank => rank.Length);
        for (int batch = 0; batch < batches; batch++)
        {
            for (int rank = 0; rank < parts.Length; rank++)
            {
                int part = parts[rank].ElementAtOrDefault(batch);
                long end = next[rank] + (Math.Abs(part) * rowsPerSample);
                for (long row = next[rank]; row < end && part != LoopPass.Dummy; row++) rows.Add(row);
                next[rank] = end;
            }
        }

        return [.. rows];
    }
}
