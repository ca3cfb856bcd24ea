namespace Skein.Data;

/// <summary>
/// Cuts a file into ranges of rows that can be read independently. Unlike those of <see cref="FileDivision"/>, the cuts depend on the
/// table alone, so a job can resume on any number of ranks.
/// </summary>
internal static class FileCuts
{
    // Enough ranges to occupy the workers of a slow function, but none that is mostly overhead or takes long to repeat.
    private const long UsualRanges = 32, SmallestBytes = 64 << 10, LargestBytes = 32 << 20;

    // A range inside a Parquet row group decodes the group from its start, so only a table of fewer groups than this has such ranges.
    private const int FewGroups = 8;

    /// <summary>Surveys a file, which takes one scan of a text file. A file that stays whole needs no survey.</summary>
    public static FileSurvey[] Survey(DataFile file, long tableBytes, TableOptions options, CancellationToken cancellationToken)
    {
        long count = file.Length / Math.Clamp(tableBytes / UsualRanges, SmallestBytes, LargestBytes);
        if (count < 2) return [];
        FileReader reader = FileFormats.Open(file, options with { IsDivided = true });
        if (reader is ParquetFile parquet) return CutGroups(parquet.KnownParts, count, (double)file.Length / tableBytes);
        var surveys = new FileSurvey[count];
        long step = file.Length / count;
        RowRange rest = RowRange.All;
        for (int at = 0; at < count; at++)
        {
            cancellationToken.ThrowIfCancellationRequested();
            long end = at + 1 < count ? (at + 1) * step : file.Length;
            surveys[at] = reader.Survey(new(0, at * step, end, file.Length), rest);
            rest = rest.After(surveys[at]);
        }

        return surveys;
    }

    /// <summary>Returns a surveyed file's ranges in order. A file that can only be read from its start has one.</summary>
    public static IEnumerable<RowRange> ListRanges(FileSurvey[] surveys)
    {
        RowRange rest = RowRange.All;
        foreach (FileSurvey survey in surveys.SkipLast(1))
        {
            RowRange next = rest.After(survey);
            if (rest.First < next.First) yield return rest with { End = next.First };
            rest = next;
        }

        if (rest.First < rest.End) yield return rest;
    }

    /// <summary>Opens a surveyed file, so that its ranges can be read in any order.</summary>
    public static FileReader Open(DataFile file, FileSurvey[] surveys, TableOptions options)
    {
        FileReader reader = FileFormats.Open(file, options with { IsDivided = surveys.Length > 0 });
        if (surveys.Length > 0) reader.Adopt(surveys);
        return reader;
    }

    private static FileSurvey[] CutGroups(IReadOnlyList<TablePart> groups, long count, double shareOfTable)
    {
        long rows = Math.Max(1, groups.Sum(static group => group.Rows));
        List<FileSurvey> cuts = [];
        long last = 0;
        foreach (TablePart group in groups)
        {
            long pieces = Math.Max(1, (long)(Math.Min(count, FewGroups * shareOfTable) * group.Rows / rows));
            for (int piece = 0; piece < pieces; piece++)
            {
                long cut = group.Line - 1 + (group.Rows * piece / pieces);
                if (cut - last < rows / count) continue;
                cuts.Add(new(cut));
                last = cut;
            }
        }

        return [.. cuts, new(Cut: null)];
    }
}
