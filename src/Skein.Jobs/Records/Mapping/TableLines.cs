using Skein.Data.Tables.Shares;

namespace Skein.Jobs.Records.Mapping;

/// <summary>Consecutive lines of a table, and the name of the file that holds their records.</summary>
/// <param name="Name">The file in the output.</param>
/// <param name="From">The first line, as <see cref="TableLines"/> counts it.</param>
/// <param name="To">The line after the last.</param>
internal sealed record MapPart(string Name, long From, long To)
{
    public MapPart Shift(long lines) => this with { From = From + lines, To = To + lines };
}

/// <summary>Counts from 0 through the lines of all files of a table. In a binary format, a line is a row.</summary>
internal sealed class TableLines
{
    private readonly long[] starts;

    public TableLines(FileIndex[] files)
    {
        starts = new long[files.Length + 1];
        for (int file = 0; file < files.Length; file++) starts[file + 1] = starts[file] + files[file].Lines;
    }

    public long Count => starts[^1];

    public long StartOf(int file) => starts[file];

    public long EndOf(int file) => starts[file + 1];

    public int FindFile(long line)
    {
        int found = Array.BinarySearch(starts, line);
        return found >= 0 ? found : ~found - 1;
    }

    /// <summary>Returns a part's lines by their numbers in each file. A range that reaches the end of its file is open.</summary>
    public IEnumerable<(int File, long First, long End)> Split(MapPart part)
    {
        for (int file = FindFile(part.From); StartOf(file) < part.To; file++)
        {
            long first = Math.Max(0, part.From - StartOf(file)) + 1;
            long end = part.To < EndOf(file) ? part.To - StartOf(file) + 1 : long.MaxValue;
            yield return (file, first, end);
        }
    }
}
