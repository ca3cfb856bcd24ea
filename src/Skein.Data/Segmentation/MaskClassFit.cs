using Skein.Data.Images.Volumes;
using Skein.Data.Segmentation.Layouts;

namespace Skein.Data.Segmentation;

/// <summary>Infers the classes from the values that masks have.</summary>
/// <remarks>A palette counts by its colors. Black and white masks with JPEG noise or smooth edges are cut at 128.</remarks>
/// <param name="masks">All masks of a job.</param>
/// <param name="names">The names that the dataset gives to values.</param>
/// <param name="notices">Takes the assumptions.</param>
internal sealed class MaskClassFit(MaskScan masks, IReadOnlyDictionary<int, string> names, List<Notice> notices)
{
    public const string Background = "background";

    private const string Ignore = "ignore";
    private const int White = byte.MaxValue, Middle = 128, JpegNoise = 16, FewestShades = 8;

    // Pascal VOC's palette shows the index 255 in this color.
    private const int VoidColor = MaskLabels.Color | 0xE0E0C0;

    private readonly int[] values = [.. masks.Pixels.Keys.Order()];

    /// <exception cref="InvalidDataException">The masks mark nothing, or have too many values.</exception>
    public MaskClasses Fit()
    {
        if (values.Length < 2)
        {
            throw new InvalidDataException(
                $"every pixel of the masks, such as {masks.Images[0].Masks[0].Path}, is {MaskClasses.Format(values[0])}: mark the objects "
                + "with another value");
        }

        bool mixesScales = MixScales();
        if (mixesScales || HaveSoftEdges())
        {
            notices.Add(NoticeCode.AdjustedAnnotations, mixesScales
                ? "some masks mark objects with 1 and others with 255, which count as one class; dataset.json can name them as two"
                : $"the masks have shades of gray, as JPEG and smoothed edges cause, so values from {Middle} count as white");
            return Name([0, White]) with { Threshold = Middle };
        }

        if (HaveJpegNoise()) throw MaskScan.RefuseValues(FindRichest().Masks[0]);
        int? ignored = FindIgnored(values);
        return Name(Array.FindAll(values, value => value != ignored)) with { IgnoredValue = ignored };
    }

    /// <summary>Returns the classes of an initial model, followed by those of any new values.</summary>
    public MaskClasses Extend(MaskClasses initial)
    {
        masks.CheckThreshold(initial);
        int[] added = Array.FindAll(values, value => initial.FindIndex(value) < 0);
        bool usesIgnored = values.Any(value => value == initial.IgnoredValue);
        if (!usesIgnored && !MixScales() && FindIgnored(added) is { } ignored && added.Contains(ignored))
        {
            initial = initial with { IgnoredValue = ignored };
            added = Array.FindAll(added, value => value != ignored);
        }

        if (added is []) return initial;
        if (HaveSoftEdges()) throw MaskScan.RefuseValues(FindRichest().Masks[0]);
        notices.Add(NoticeCode.ChangedVocabulary,
            $"the initial model gains {Plural.Count(added.Length, "class")}, such as '{NameValue(added[0])}'");
        return Check(initial with { Labels = [.. initial.Labels, .. added.Select(NameValue)], Values = [.. initial.Values, .. added] });
    }

    private MaskedImage FindRichest() => masks.Images.MaxBy(static image => image.Facts.MaskValues)!;

    private bool MixScales() => values is [0, 1, White] && names.Count < values.Length && FindRichest().Facts.MaskValues <= 2;

    private bool HaveJpegNoise() =>
        values.Length > 2 && Path.GetExtension(FindRichest().Masks[0].Path).ToUpperInvariant() is ".JPG" or ".JPEG";

    // Many shades, none of which covers as much as a class would.
    private bool HaveSoftEdges()
    {
        bool areGray = values[0] == 0 && values[^1] is > White - JpegNoise and <= White;
        int brightValues = values.Count(static value => value >= Middle);
        bool haveShades = HaveJpegNoise() || (FindRichest().Facts.MaskValues >= FewestShades && 2 * brightValues >= FewestShades);
        if (!areGray || !haveShades || names.Count > 2) return false;
        long white = values.Where(static value => value > White - JpegNoise).Sum(value => masks.Pixels[value]);
        return values.Where(static value => value is >= JpegNoise and <= White - JpegNoise).All(value => 4 * masks.Pixels[value] < white);
    }

    private int? FindIgnored(int[] candidates)
    {
        if (FindNamed(Ignore) is { } declared) return declared;
        // Beside numbered classes, 255 is PyTorch's usual ignore_index. Beside 128, it is a class.
        int candidate = values is [_, <= 2, .., White] ? White : VoidColor;
        if (values.Length < 3 || !candidates.Contains(candidate) || names.ContainsKey(candidate)) return null;
        notices.Add(NoticeCode.AdjustedAnnotations,
            $"pixels with the mask value {MaskClasses.Format(candidate)} count as unlabeled; if it is a class, name it in dataset.json");
        return candidate;
    }

    private MaskClasses Name(int[] classes)
    {
        int background = FindNamed(Background) ?? (classes[0] == 0 ? 0 : classes.MaxBy(value => masks.Pixels[value]));
        int[] objects = Array.FindAll(classes, value => value != background);
        if (MaskNames.ArePaletteIndices(names, objects))
        {
            notices.Add(NoticeCode.AdjustedAnnotations,
                "the dataset names numbers, but these masks are read as colors: in dataset.json, name them "
                + $"like \"{MaskClasses.Format(objects[^1])}\"");
        }

        return Check(new([names.GetValueOrDefault(background, Background), .. objects.Select(NameValue)], [background, .. objects]));
    }

    private int? FindNamed(string name) =>
        names.Where(one => one.Value.Equals(name, StringComparison.OrdinalIgnoreCase)).Min(static one => (int?)one.Key);

    private string NameValue(int value) => names.GetValueOrDefault(value) ?? MaskClasses.Format(value);

    private MaskClasses Check(MaskClasses classes)
    {
        if (classes.Count > MaskClasses.Max) throw MaskScan.RefuseValues(FindRichest().Masks[0]);
        if (classes.Count < 2) throw new InvalidDataException("the masks have only background and ignored pixels: mark the objects");
        if (classes.Labels.Contains(Ignore, StringComparer.OrdinalIgnoreCase))
        {
            throw new InvalidDataException($"only one value of the masks can be '{Ignore}': give all unlabeled pixels the same value");
        }

        if (classes.Labels.CountBy(static label => label).FirstOrDefault(static one => one.Value > 1).Key is not { } twice) return classes;
        throw new InvalidDataException($"two values of the masks have the name '{twice}': give each its own in dataset.json");
    }
}
