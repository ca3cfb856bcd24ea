using System.Globalization;
using System.Text.Json;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>Parses the <c>dataset.json</c> of the Medical Segmentation Decathlon or of nnU-Net.</summary>
internal static class DatasetJson
{
    public const string FileName = "dataset.json";

    private static readonly JsonDocumentOptions Lenient = new() { AllowTrailingCommas = true, CommentHandling = JsonCommentHandling.Skip };

    /// <summary>Returns the names of the values and the channels, either of which the file may lack.</summary>
    /// <exception cref="InvalidDataException">The file is damaged.</exception>
    public static MaskNames Parse(string path, string text)
    {
        try
        {
            using var json = JsonDocument.Parse(text, Lenient);
            Dictionary<int, string> names = [];
            if (json.RootElement is not { ValueKind: JsonValueKind.Object } root) return new(path, names);
            if (root.TryGetProperty("labels", out JsonElement labels))
            {
                // A list is one of nnU-Net's regions, which joins several values.
                var single = labels.EnumerateObject().Where(static one => one.Value.ValueKind != JsonValueKind.Array);
                names = single.Select(Parse).ToDictionary();
            }

            return new(path, names) { Channels = ParseChannels(root) };
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or ArgumentException)
        {
            throw new InvalidDataException(
                $$$"""{{{path}}} is invalid ({{{error.Message}}}): write it like {"labels": {"0": "background", "1": "liver"}}""", error);
        }
    }

    private static string[] ParseChannels(JsonElement root)
    {
        bool hasNames = root.TryGetProperty("channel_names", out JsonElement names) || root.TryGetProperty("modality", out names);
        if (!hasNames || names.ValueKind != JsonValueKind.Object) return [];
        return [.. names.EnumerateObject().OrderBy(static one => ParseValue(one.Name)).Select(static one => one.Value.ToString())];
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
