namespace Skein.Data.Tables.Shares;

/// <summary>
/// Divides files into consecutive shares of equal bytes. A rank surveys its bytes of a divided file from a guessed start, and again if the
/// previous rank ended elsewhere. So every cut, and its line number, is what one reader finds from the start of the file.
/// </summary>
/// <remarks>
/// A divided text file is first scanned for its line numbers, JSON also for its keys, and an Arrow file for its row counts. A cut may fall
/// between rows with quoted line breaks, and falls inside a Parquet row group only if the shares would otherwise differ by over 2%. The
/// rank that finds totals or notes at the end of a CSV file reads that whole file again to confirm them.
/// </remarks>
internal static class FileDivision
{
    // A cut moves by up to a fiftieth of a share if that keeps a file or a row group whole.
    private const int Tolerance = 50;

    /// <summary>Opens this rank's share. Collective.</summary>
    /// <param name="group">All ranks.</param>
    /// <param name="peers">This rank's place among those that divide these files.</param>
    /// <param name="files">The files, none of them empty.</param>
    /// <param name="open">Opens the file of a range.</param>
    public static FileSlice[] Divide(ReadingGroup group, (int Rank, int Count) peers, DataFile[] files, Func<ByteRange, FileReader> open)
    {
        ByteRange[] own = BytesOf(peers, files);
        DataFile[] ownFiles = Array.ConvertAll(own, bytes => files[bytes.File]);
        FileReader[] readers = group.Together(() => ownFiles.DownloadAhead().Select((_, at) => open(own[at])).ToArray());
        Piece[] pieces = [.. group.Run(() => own.Index().Where(static one => !one.Item.IsWhole)
            .Select(one => Survey(new(group.Rank, one.Index, one.Item, null), null, false)).ToArray()).SelectMany(static some => some)];
        Link[] links;
        while (!Array.TrueForAll(links = Chain(pieces), static link => link.Fits))
        {
            pieces = [.. group.Run(() => links.Where(link => link.Piece.Rank == group.Rank)
                .Select(link => link.Fits || link.Rows is null ? link.Piece : Survey(link.Piece, link.Rows, link.IsCertain)).ToArray())
                .SelectMany(static some => some)];
        }

        RowRange[] ranges = Array.ConvertAll(own, static _ => RowRange.All);
        foreach (Link link in links.Where(link => link.Piece.Rank == group.Rank))
        {
            ranges[link.Piece.Index] = link.Rows!;
            readers[link.Piece.Index].Adopt([.. links.Where(other => other.File == link.File).Select(static other => other.Piece.Survey!)]);
        }

        return [.. readers.Zip(ranges, static (reader, range) => new FileSlice(reader, range))];

        Piece Survey(Piece piece, RowRange? start, bool isCertain)
        {
            try
            {
                return piece with { Survey = readers[piece.Index].Survey(piece.Bytes, start) };
            }
            catch (InvalidDataException) when (!isCertain)
            {
                // The error may come from a wrong guess, and its line number is not yet the true one.
                return piece with { Survey = null };
            }
        }
    }

    /// <summary>Returns the boundary next to a cut if it is close for a share of that size, and otherwise the cut.</summary>
    public static long Snap(long cut, long share, IEnumerable<long> boundaries) =>
        boundaries.MinBy(boundary => Math.Abs(boundary - cut)) is var next && Math.Abs(next - cut) <= share / Tolerance ? next : cut;

    /// <summary>Returns a rank's bytes of the files.</summary>
    public static ByteRange[] BytesOf((int Rank, int Count) peers, DataFile[] files)
    {
        var starts = new long[files.Length + 1];
        for (int file = 0; file < files.Length; file++) starts[file + 1] = starts[file] + files[file].Length;
        (long from, long to) = (CutBefore(peers.Rank), CutBefore(peers.Rank + 1));
        return [.. files
            .Select((file, at) => new ByteRange(at, Math.Max(0, from - starts[at]), Math.Min(file.Length, to - starts[at]), file.Length))
            .Where(static bytes => bytes.From < bytes.To)];

        long CutBefore(int rank) => Snap((long)((Int128)starts[^1] * rank / peers.Count), starts[^1] / peers.Count, starts);
    }

    private static Link[] Chain(Piece[] pieces)
    {
        var links = new Link[pieces.Length];
        (int file, RowRange? rest, bool isCertain) = (0, null, false);
        foreach ((int at, Piece piece) in pieces.Index())
        {
            if (piece.Bytes.From == 0) (file, rest, isCertain) = (at, RowRange.All, true);
            RowRange? next = piece.Survey is { } found ? rest?.After(found) : null;
            bool fits = next is not null && (piece.Survey!.Guess ?? rest!.Position) == rest!.Position;
            links[at] = new(piece, file, fits ? rest! with { End = next!.First } : rest, isCertain, fits);
            (rest, isCertain) = (next, isCertain && fits);
        }

        return links;
    }

    /// <summary>A rank's bytes of a divided file, with their index in its share. The survey is null if it failed.</summary>
    private sealed record Piece(int Rank, int Index, ByteRange Bytes, FileSurvey? Survey);

    /// <summary>A piece with the rows that the surveys before it imply, which are certain if all those surveys fit.</summary>
    private sealed record Link(Piece Piece, int File, RowRange? Rows, bool IsCertain, bool Fits);
}
