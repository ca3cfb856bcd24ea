using System.Globalization;
using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Data.Images;

namespace Skein.Data.Segmentation;

/// <summary>Reads the names of mask values from the <c>dataset.json</c> of the Medical Segmentation Decathlon or of nnU-Net.</summary>
internal static class DatasetJson
{
    private const string FileName = "dataset.json";

    private static readonly JsonDocumentOptions Lenient = new() { AllowTrailingCommas = true, CommentHandling = JsonCommentHandling.Skip };

    /// <summary>Returns the name of each value; none if the folder has no such file, or the file no <c>labels</c>.</summary>
    /// <exception cref="InvalidDataException">The file is damaged.</exception>
    public static Dictionary<int, string> ReadNames(string folder)
    {
        string path = $"{folder.TrimEnd('/')}/{FileName}";
        try
        {
            using StreamReader? file = Open(folder, path);
            if (file is null) return [];
            using var json = JsonDocument.Parse(file.ReadToEnd(), Lenient);
            if (json.RootElement.ValueKind != JsonValueKind.Object || !json.RootElement.TryGetProperty("labels", out var labels)) return [];
            // A list is one of nnU-Net's regions, which joins several values.
            return labels.EnumerateObject().Where(static one => one.Value.ValueKind != JsonValueKind.Array).Select(Parse).ToDictionary();
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or ArgumentException)
        {
            throw new InvalidDataException(
                $$$"""{{{path}}} is invalid ({{{error.Message}}}): write it like {"labels": {"0": "background", "1": "liver"}}""", error);
        }
    }

    /// <exception cref="InvalidDataException">The file is damaged, or gives one class of a model the value of another.</exception>
    public static void CheckNames(string folder, MaskClasses classes)
    {
        foreach ((int value, string name) in ReadNames(folder))
        {
            int index = Array.IndexOf(classes.Values, value);
            if (index < 0 || classes.Labels[index].Equals(name, StringComparison.OrdinalIgnoreCase)) continue;
            if (!classes.Labels.Contains(name, StringComparer.OrdinalIgnoreCase)) continue;
            throw new InvalidDataException(
                $"the {FileName} of {folder} gives '{name}' the value {MaskClasses.Format(value)}, which is '{classes.Labels[index]}' for "
                + "the model: renumber the masks and that file");
        }
    }

    /// <summary>Returns whether the file names only numbers, although the masks have colors.</summary>
    public static bool NamesPaletteIndices(IReadOnlyDictionary<int, string> names, int[] values) =>
        names.Count > 1 && !names.Keys.Any(MaskClasses.IsColor) && values.Any(MaskClasses.IsColor);

    private static StreamReader? Open(string folder, string path)
    {
        if (RemoteFiles.Of(folder) is { } remote)
        {
            return remote.List(ImageSet.IsHidden).Names.Contains(FileName) ? new(remote.Describe(FileName).Open()) : null;
        }

        return File.Exists(path) ? new(new MemoryStream(BoundedFile.ReadAllBytes(path))) : null;
    }

    // The Decathlon writes "1": "liver", and nnU-Net "liver": 1.
    private static (int Value, string Name) Parse(JsonProperty label)
    {
        if (label.Value.ValueKind == JsonValueKind.String && ParseValue(label.Name) is { } key) return (key, label.Value.GetString()!);
        return (ParseValue(label.Value.ToString()) ?? throw new JsonException($"'{label.Name}' has no mask value"), label.Name);
    }

    private static int? ParseValue(string text)
    {
        const int GrayStep = 0x010101;
        if (ushort.TryParse(text, CultureInfo.InvariantCulture, out ushort gray)) return gray;
        if (text is not ['#', .. { Length: 6 } digits]) return null;
        if (!int.TryParse(digits, NumberStyles.HexNumber, CultureInfo.InvariantCulture, out int color)) return null;
        return color % GrayStep == 0 ? color / GrayStep : MaskLabels.Color | color;
    }
}
