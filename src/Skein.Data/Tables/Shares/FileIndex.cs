namespace Skein.Data.Tables.Shares;

/// <summary>What a process must know to read a file from any row, without scanning it first.</summary>
/// <param name="Lines">The number of the last line or row; at least 1.</param>
/// <param name="Blocks">Places after the file's start at which reading can begin, in order.</param>
/// <param name="Survey">The keys of a JSON file; otherwise null.</param>
internal sealed record FileIndex(long Lines, FileBlock[] Blocks, FileSurvey? Survey)
{
    /// <summary>Opens a file so that its rows can be read in any order. Without an index, call <see cref="Scan"/> before reading.</summary>
    public static FileReader Open(DataFile file, FileIndex? index, TableOptions options)
    {
        FileReader reader = FileFormats.Open(file, options with { IsDivided = true });
        if (index?.Survey is { } survey) reader.Adopt([survey]);
        return reader;
    }

    /// <summary>Indexes a file, with about one block for every <paramref name="blockBytes"/> at most.</summary>
    public static FileIndex Scan(FileReader reader, long length, long blockBytes, CancellationToken cancellationToken)
    {
        FileSurvey? survey = reader is JsonLinesFile ? reader.Survey(new(0, 0, length, length), RowRange.All) : null;
        if (survey is not null) reader.Adopt([survey]);
        List<FileBlock> blocks = [];
        long lines = 1;
        foreach ((FileBlock start, long lastLine) in reader.ListBlocks())
        {
            cancellationToken.ThrowIfCancellationRequested();
            if (start.Line > 1 && start != blocks.LastOrDefault()) blocks.Add(start);
            lines = Math.Max(lines, lastLine);
        }

        long step = Math.Max(1, blocks.Count * blockBytes / length);
        return new(lines, [.. blocks.Where((_, at) => at % step == 0)], survey);
    }

    /// <summary>Returns the last block that starts at or before a line.</summary>
    public FileBlock FindBlock(long line) => Blocks.LastOrDefault(block => block.Line <= line, new(0, 1));
}

/// <summary>The <see cref="TablePart.Position"/> and <see cref="TablePart.Line"/> at which reading can begin.</summary>
internal readonly record struct FileBlock(long Position, long Line);
