using Skein.Data;

namespace Skein.Jobs.Records.Mapping;

/// <summary>
/// Finds the rows of finished parts in an input whose files or reading options have changed. It reads the unchanged files too, since
/// one file can decide the notation of the others.
/// </summary>
internal sealed class PartSearch(MapManifest earlier, MapManifest wanted, MapInput input, TableOptions reading)
{
    private readonly TableLines earlierLines = new(earlier.Indexes);
    private readonly ILookup<string, int> filesByName = Enumerable.Range(0, wanted.Files.Length).ToLookup(file => wanted.Files[file].Name);

    /// <summary>Returns the parts whose rows are unchanged, at their new lines and in order. Collective.</summary>
    public MapPart[] FindUnchanged(Dictionary<string, PartReceipt> receipts, ReadingGroup ranks, CancellationToken token)
    {
        MapPart[] finished = Array.FindAll(earlier.Parts, part => receipts.ContainsKey(part.Name));
        // Each cursor only moves forward.
        using var fromStart = new MapCursor(input);
        using var fromEnd = new MapCursor(input);
        MapPart[] found = ranks.Collect(ranks.ShareOf(finished).Select(Find).OfType<MapPart>(), token);

        // Repeated rows may match several parts.
        List<MapPart> kept = [];
        foreach (MapPart part in found)
        {
            if (kept is [] || kept[^1].To <= part.From) kept.Add(part);
        }

        return [.. kept];

        MapPart? Find(MapPart part)
        {
            PartReceipt receipt = receipts[part.Name];
            if (receipt.SkippedRows > 0 && !reading.SkipBadRows) return null;
            int file = earlierLines.FindFile(part.From);
            (long ofStart, long ofEnd) = MeasureShifts(file);
            if (receipt.Input is null) return IsReadAlike(earlier.Files[file]) ? part.Shift(ofStart) : null;
            if (Matches(fromStart, part.Shift(ofStart), receipt, token)) return part.Shift(ofStart);
            return ofEnd != ofStart && Matches(fromEnd, part.Shift(ofEnd), receipt, token) ? part.Shift(ofEnd) : null;
        }
    }

    // Rows before an edit move with the file's start, and those after it with its end. A file that is gone may have been renamed.
    private (long OfStart, long OfEnd) MeasureShifts(int file)
    {
        int now = filesByName[earlier.Files[file].Name].FirstOrDefault(-1);
        if (now < 0) return (0, input.Lines.Count - earlierLines.Count);
        return (input.Lines.StartOf(now) - earlierLines.StartOf(file), input.Lines.EndOf(now) - earlierLines.EndOf(file));
    }

    private bool Matches(MapCursor cursor, MapPart part, PartReceipt receipt, CancellationToken token) =>
        part.From >= 0 && part.To <= input.Lines.Count && cursor.Digest(part, token) == receipt.Input;

    // A part of format version 1 has no digest, and lies in one file.
    private bool IsReadAlike(MappedFile file)
    {
        if (!filesByName[file.Name].Any(now => wanted.Files[now] == file)) return false;
        if (earlier.Reading == wanted.Reading) return true;
        return earlier.Reading == MapManifest.Describe(reading with { SkipBadRows = !reading.SkipBadRows });
    }
}
