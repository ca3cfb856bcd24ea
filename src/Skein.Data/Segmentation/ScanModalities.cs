using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Segmentation.Layouts;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>The channels of a segmenter's scans, such as the sequences of an MRI. A photo has one, also in color.</summary>
/// <remarks>
/// A model keeps their names from <c>dataset.json</c>, and refuses a folder whose <c>dataset.json</c> orders them differently. It reads
/// both layouts of channels, and writes one mask for each case.
/// </remarks>
/// <param name="Names">Their names in order, or else their numbers.</param>
internal sealed record ScanModalities(string[] Names)
{
    public static ScanModalities One { get; } = new(["0"]);

    public int Count => Names.Length;

    /// <summary>Reverses <see cref="ToJson"/>.</summary>
    public static ScanModalities FromNames(string[]? names) => names is null ? One : new(names);

    /// <summary>Returns the channels that most scanned images have, with the names from their <c>dataset.json</c>.</summary>
    public static ScanModalities FindUsual(MaskedImage[] images)
    {
        var counts = images.CountBy(static image => image.Facts.Outline.Modalities);
        int count = counts.DefaultIfEmpty().MaxBy(static one => one.Value).Key;
        if (count <= 1) return One;
        string[]? names = MaskNames.Collect(images).Select(static file => file.Channels).FirstOrDefault(all => all.Length == count);
        return new(names ?? [.. Enumerable.Range(0, count).Select(static channel => $"{channel}")]);
    }

    /// <summary>Returns the field <see cref="SliceStack.ModalitiesField"/>; null for one channel.</summary>
    public JsonNode? ToJson() => Count == 1 ? null : JsonSerializer.SerializeToNode(Names);

    /// <summary>Says why a model with this input cannot have them, or returns null.</summary>
    public string? FindDefect(ImageShape input)
    {
        bool isValid = Count == 1 || (Count is > 1 and <= SliceStack.MaxModalities && input.Channels == 1);
        return isValid ? null : $"'{SliceStack.ModalitiesField}' must name 1 to {SliceStack.MaxModalities} channels of gray scans";
    }

    /// <summary>Returns images whose scan will require these channels.</summary>
    /// <exception cref="InvalidDataException">Their <c>dataset.json</c> has one of them in another place.</exception>
    public MaskedImage[] Require(MaskedImage[] images)
    {
        CheckOrder(MaskNames.Collect(images));
        return Array.ConvertAll(images, image => image with { Modalities = this });
    }

    /// <exception cref="InvalidDataException">A file has one of these channels in another place.</exception>
    public void CheckOrder(IEnumerable<MaskNames> files)
    {
        foreach (MaskNames file in files)
        {
            if (!file.Channels.Zip(Names).Any(IsMisplaced)) continue;
            throw new InvalidDataException(
                $"{file.File} has the channels {string.Join(", ", file.Channels)}, but the model reads {this}: reorder the scans' channels "
                + "and that file");
        }

        bool IsMisplaced((string Found, string Expected) name) =>
            !name.Found.Equals(name.Expected, StringComparison.OrdinalIgnoreCase)
            && Names.Contains(name.Found, StringComparer.OrdinalIgnoreCase);
    }

    /// <exception cref="InvalidDataException">An image has another number of channels.</exception>
    public void CheckCount(int found, ImageEntry? image)
    {
        if (found == Count) return;
        throw new InvalidDataException(
            $"{image?.Path ?? "a scan"} has {Plural.Count(found, "channel")}, but the model reads {Count}: give every scan the same "
            + "channels, in its fourth dimension or as NAME_0000.nii.gz, NAME_0001.nii.gz and so on; or pass --skip-bad-rows");
    }

    public override string ToString() => string.Join(", ", Names);
}
