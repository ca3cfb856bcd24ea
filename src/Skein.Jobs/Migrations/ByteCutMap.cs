using Skein.Data.Tables.Shares;
using Skein.Data.Tables.Writing;
using Skein.Jobs.Records.Mapping;

namespace Skein.Jobs.Migrations;

/// <summary>Version 1 of a map's manifest, which cut each file by bytes, and numbered the parts through all files.</summary>
internal static class ByteCutMap
{
    /// <summary>Returns the manifest in today's form, without the parts of files that have changed.</summary>
    public static MapManifest Upgrade(MapManifest stored, MapManifest wanted)
    {
        if (stored.Version > 1) return stored;
        FileIndex?[] known = wanted.FindIndexes(stored.Files);
        FileIndex[] indexes = Array.ConvertAll(known, static index => index ?? new(1, [], null));
        var lines = new TableLines(indexes);
        (int File, RowRange Rows)[] ranges =
            [.. stored.Cuts.SelectMany(static (surveys, file) => ListRanges(surveys).Select(rows => (file, rows)))];
        List<MapPart> parts = [];
        foreach ((int number, (int file, RowRange rows)) in ranges.Index())
        {
            if (known[file] is not { } index || rows.First > index.Lines) continue;
            long start = lines.StartOf(file);
            parts.Add(new(MappedParts.NameOf(number, ranges.Length), start + rows.First - 1, start + Math.Min(rows.End - 1, index.Lines)));
        }

        return stored with { Version = MapManifest.Format.Version, Cuts = [], Indexes = indexes, Parts = [.. parts] };
    }

    private static IEnumerable<RowRange> ListRanges(FileSurvey[] surveys)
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
}
