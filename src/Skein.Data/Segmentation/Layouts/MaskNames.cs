using System.Globalization;
using System.Text.RegularExpressions;
using Skein.Data.Images.Volumes;
using Skein.Data.Migrations;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>The names that one file gives to mask values.</summary>
/// <param name="File">A <c>dataset.json</c>, CVAT's <c>labelmap.txt</c>, Roboflow's <c>_classes.csv</c> or a COCO file.</param>
/// <param name="ByValue">The name of each value, which has the form of <see cref="MaskLabels"/>.</param>
internal sealed partial record MaskNames(string File, IReadOnlyDictionary<int, string> ByValue)
{
    private const string LabelMap = "labelmap.txt", ClassTable = "_classes.csv";

    /// <summary>The names of the images' channels in order; empty if the file has none.</summary>
    public string[] Channels { get; init; } = [];

    /// <summary>Reads a folder's files of names. The labels of a <c>dataset.json</c> replace the others.</summary>
    /// <exception cref="InvalidDataException">One is damaged.</exception>
    public static MaskNames[] Read(SideFiles files, DataRuleSet rules)
    {
        List<MaskNames> found = [];
        if (files.Names.Contains(DatasetJson.FileName))
        {
            files.MarkUsed(DatasetJson.FileName);
            found.Add(DatasetJson.Parse(files.Locate(DatasetJson.FileName), string.Join('\n', files.ReadLines(DatasetJson.FileName))));
        }

        if (found is [{ ByValue.Count: > 0 }] || !rules.ReadsMaskLayouts) return [.. found];
        foreach (string name in files.Names.Where(static name => Path.GetFileName(name) is LabelMap or ClassTable))
        {
            MaskNames names = ParseLines(files.Locate(name), files.ReadLines(name));
            if (names.ByValue.Count > 0) files.MarkUsed(name);
            found.Add(names);
        }

        return [.. found];
    }

    /// <summary>Returns the files of names that belong to some images.</summary>
    public static IEnumerable<MaskNames> Collect(IEnumerable<MaskedImage> images) =>
        images.Select(static image => image.Names).Distinct().SelectMany(static files => files);

    /// <summary>Returns the name of each value in the masks of some images.</summary>
    /// <exception cref="InvalidDataException">Two files number the classes differently.</exception>
    public static Dictionary<int, string> Merge(IEnumerable<MaskedImage> images)
    {
        Dictionary<int, string> merged = [];
        foreach (MaskNames file in Collect(images))
        {
            file.Check(merged, "the other masks");
            foreach ((int value, string name) in file.ByValue) merged.TryAdd(value, name);
        }

        return merged;
    }

    /// <summary>Returns whether only numbers have names, although the masks have colors.</summary>
    public static bool ArePaletteIndices(IReadOnlyDictionary<int, string> names, int[] values) =>
        names.Count > 1 && !names.Keys.Any(MaskClasses.IsColor) && values.Any(MaskClasses.IsColor);

    /// <exception cref="InvalidDataException">This file gives one of the known classes the value of another.</exception>
    public void Check(IReadOnlyDictionary<int, string> known, string owner)
    {
        foreach ((int value, string name) in ByValue)
        {
            if (!known.TryGetValue(value, out string? other) || other.Equals(name, StringComparison.OrdinalIgnoreCase)) continue;
            if (!known.Values.Contains(name, StringComparer.OrdinalIgnoreCase)) continue;
            throw new InvalidDataException(
                $"{File} gives '{name}' the value {MaskClasses.Format(value)}, which is '{other}' for {owner}: renumber the masks and that "
                + "file");
        }
    }

    private static MaskNames ParseLines(string path, string[] lines)
    {
        bool isTable = Path.GetFileName(path) == ClassTable;
        Dictionary<int, string> names = [];
        foreach ((int at, string line) in lines.Select(static line => line.Trim(' ', '\t', ',', ';', '\u00A0')).Index())
        {
            if (line is "" or ['#', ..]) continue;
            Match entry = (isTable ? TableRow() : ColorLine()).Match(line);

            // A table begins with its header, and CVAT gives no color to a label that no mask can have.
            if (!entry.Success && (names.Count == 0 || line.Contains("::", StringComparison.Ordinal))) continue;
            float[] pixel = [.. entry.Groups["value"].Captures.Select(static one => float.Parse(one.Value, CultureInfo.InvariantCulture))];
            if (entry.Success && MaskLabels.ToLabel(pixel) is { } value && names.TryAdd(value, entry.Groups["name"].Value.Trim())) continue;
            string example = isTable ? "1, crack" : "crack:250,50,83::";
            throw new InvalidDataException($"{path}, line {at + 1}: '{line}' is no class with a value of its own; write '{example}'");
        }

        return new(path, names);
    }

    [GeneratedRegex("""^"?\s*(?<value>[0-9]{1,5})(\.0+)?\s*"?\s*(?<mark>[,;|\t])\s*("(?<name>.+?)"|(?<name>.+?))(\k<mark>|$)""")]
    private static partial Regex TableRow();

    [GeneratedRegex(@"^(?<name>.+?):\s*((?<value>[0-9]{1,3})\s*,\s*){2}(?<value>[0-9]{1,3})\s*(:|$)")]
    private static partial Regex ColorLine();
}
