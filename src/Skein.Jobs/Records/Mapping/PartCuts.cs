using Skein.Data.Tables.Writing;

namespace Skein.Jobs.Records.Mapping;

/// <summary>Cuts the lines that no finished part covers into new parts, regardless of the files' borders.</summary>
/// <remarks>
/// Each thread gets about 25 parts, of at most 32 MiB of input. Files of every format are divided, and small ones are joined.
/// If lines were added or removed at several places of one input file, the unchanged rows between those places are mapped again. In a table
/// of over 625 GiB, or with over 1,000 copied columns, the parts are larger, so a failure repeats more rows. In compressed text, a
/// workbook, a JSON array, an Arrow stream or a Parquet row group, a thread must first decode the rows before its range.
/// </remarks>
internal sealed class PartCuts(MapManifest manifest)
{
    // A failure interrupts one part on each worker, which is then 4 % of the rows.
    private const int PartsPerWorker = 25;

    // Each column of each part costs a header and an encoder, which outweigh a few very wide rows.
    private const int ChunksPerWorker = 25_000;

    // The parts' numbers have five digits. This applies once to the cuts by lines, and once to those by bytes.
    private const int MaxParts = 20_000;
    private const long UsualBytes = 32 << 20;

    private readonly TableLines lines = new(manifest.Indexes);
    private readonly long maxBytes = Math.Max(UsualBytes, manifest.Files.Sum(static file => file.Length) / MaxParts);

    /// <summary>Returns the kept parts, which must be in order, with new ones in the gaps.</summary>
    public MapPart[] Fill(MapPart[] kept)
    {
        double missing = lines.Count - kept.Sum(static part => part.To - part.From);
        int partsPerWorker = Math.Clamp(ChunksPerWorker / Math.Max(1, manifest.KeptTypes.Length), 1, PartsPerWorker);
        double perWorker = Math.Min(missing, (double)lines.Count / partsPerWorker) / manifest.Workers;
        long maxLines = (long)Math.Ceiling(Math.Max(perWorker, missing / MaxParts));
        MapPart?[] borders = [null, .. kept, null];
        List<long>[] gaps = [.. borders.Zip(borders[1..], (before, after) => Cut(before?.To ?? 0, after?.From ?? lines.Count, maxLines))];
        int total = kept.Length + gaps.Sum(static cuts => cuts.Count - 1);

        List<MapPart> parts = [];
        foreach ((int gap, List<long> cuts) in gaps.Index())
        {
            MapPart? after = borders[gap + 1];
            string[] names = MappedParts.NameBetween(borders[gap]?.Name, after?.Name, cuts.Count - 1, total);
            parts.AddRange(names.Select((name, at) => new MapPart(name, cuts[at], cuts[at + 1])));
            if (after is not null) parts.Add(after);
        }

        return [.. parts];
    }

    private List<long> Cut(long from, long to, long maxLines)
    {
        List<long> cuts = [from];
        while (cuts[^1] < to)
        {
            // The table's first line may be a header, which needs no part of its own.
            long end = Math.Max(2, cuts[^1] + maxLines);
            cuts.Add(LimitBytes(cuts[^1], Math.Min(to, end)));
        }

        return cuts;
    }

    private long LimitBytes(long from, long to)
    {
        double room = maxBytes;
        for (int file = lines.FindFile(from); from < to; file++)
        {
            double lineBytes = (double)manifest.Files[file].Length / manifest.Indexes[file].Lines;
            long count = Math.Min(to, lines.EndOf(file)) - from;
            if (count * lineBytes > room) return from + Math.Min(count, (long)Math.Ceiling(room / lineBytes));
            room -= count * lineBytes;
            from += count;
        }

        return to;
    }
}
