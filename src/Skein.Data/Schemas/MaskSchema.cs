using System.Globalization;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Segmentation;
using Skein.Preprocessing.Images;
using Skein.Preprocessing.Schemas;

namespace Skein.Data.Schemas;

/// <summary>The <c>masks</c> of a schema whose task is segmentation.</summary>
/// <remarks>
/// In the file, <c>ignored</c> is the value of unlabeled pixels, and <c>threshold</c> is the lowest gray value that counts as white in
/// black and white masks. <c>modalities</c> names a scan's channels. <c>slice_plane</c> is <c>axial</c>, <c>coronal</c> or <c>sagittal</c>,
/// and by default the plane in which each file stores its slices. With <c>keeps_scale</c>, <c>pixel_spacing</c> is the size of an input
/// pixel in millimeters. Without a spacing, each image's longer side is scaled to fit the input.
/// </remarks>
/// <param name="Classes">The target's labels, with their values in masks.</param>
/// <param name="Neighbors">The number of slices on each side that the model also sees.</param>
/// <param name="Patch">The side of the training patches; null for whole slices.</param>
internal sealed record MaskSchema(MaskClasses Classes, int Neighbors, int? Patch)
{
    public const string Task = "segmentation";

    /// <inheritdoc cref="SegmenterSpec.Grid"/>
    public SliceGrid Grid { get; init; }

    public ScanModalities Modalities { get; init; } = ScanModalities.One;

    /// <exception cref="InvalidDataException">A field is invalid, or does not suit the rest of the schema.</exception>
    public static MaskSchema Read(SchemaFields root, DataSchema schema, string source)
    {
        if (root.Take("masks") is not { } json || schema.Image is not { } image) throw Invalid($"{Task} needs an 'image' and 'masks'");
        var fields = new SchemaFields(source, json, "'masks'");
        var classes = new MaskClasses(schema.Target.Values, Array.ConvertAll(fields.Texts("values") ?? [], ParseValue))
        {
            Threshold = fields.Integer("threshold", 1, byte.MaxValue),
            IgnoredValue = fields.Text("ignored") is { } ignored ? ParseValue(ignored) : null,
        };
        int neighbors = fields.Integer(SliceStack.Field, 0, image.Channels == 1 ? SliceStack.MaxNeighbors : 0) ?? 0;
        var masks = new MaskSchema(classes, neighbors, fields.Integer("patch", SegmenterSpec.SideStep, ImagePreprocessing.MaxSide))
        {
            Grid = SliceGrid.Parse(fields.Text, Invalid),
            Modalities = ScanModalities.FromNames(fields.Texts(SliceStack.ModalitiesField)),
        };
        fields.End();
        if (schema.PositiveLabel is not null) throw Invalid($"{Task} has no 'positive' label");
        return masks.FindDefect(image) is { } defect ? throw Invalid(defect) : masks;

        int ParseValue(string text) =>
            TryParseValue(text) ?? throw Invalid($"'masks' has the value '{text}': write a whole number, or a color like \"#ff0000\"");

        InvalidDataException Invalid(string problem) => SchemaFields.Invalid(source, problem);
    }

    /// <summary>Returns the schema of a segmenter.</summary>
    public static DataSchema Describe(SegmenterSpec spec, int? patch) => new()
    {
        Target = new("mask", ColumnType.Category) { Values = spec.Classes.Labels },
        Image = spec.Input.Shape,
        Masks = new(spec.Classes, spec.Neighbors, patch) { Grid = spec.Grid, Modalities = spec.Modalities },
    };

    /// <summary>Returns the fields that a trained model fixes. Absent ones are null.</summary>
    public (string Name, JsonNode? Value)[] ListModelFields() =>
    [
        ("values", new JsonArray([.. Classes.Values.Select(FormatValue)])),
        ("threshold", Classes.Threshold),
        ("ignored", Classes.IgnoredValue is { } ignored ? FormatValue(ignored) : null),
        (SliceStack.Field, Neighbors),
        (SliceStack.ModalitiesField, Modalities.ToJson()),
        .. Grid.ListFields(),
    ];

    private static JsonNode FormatValue(int value) => MaskClasses.IsColor(value) ? (JsonNode)MaskClasses.Format(value) : value;

    private static int? TryParseValue(string text)
    {
        if (ushort.TryParse(text, CultureInfo.InvariantCulture, out ushort gray)) return gray;
        if (text is not ['#', .. { Length: 6 } digits] || !digits.All(char.IsAsciiHexDigit)) return null;
        return MaskLabels.ToLabel([.. Convert.FromHexString(digits)]);
    }

    private string? FindDefect(ImageShape image)
    {
        if (Classes.Count != Classes.Labels.Count || Classes.Count > MaskClasses.Max)
        {
            return $"'masks' has {Plural.Count(Classes.Count, "value")} for {Classes.Labels.Count} labels: list one for each of at most "
                + $"{MaskClasses.Max} labels, the background first";
        }

        bool areReachable = Classes.Values.Index().All(one => Classes.FindIndex(one.Item) == one.Index);
        if (!areReachable) return "the 'values' of 'masks' must differ from each other and from 'ignored'; a 'threshold' needs 0 and 255";
        if (Modalities.FindDefect(image) is { } defect) return defect;
        int[] sides = [image.Height, image.Width, Patch ?? 0];
        bool areEven = Array.TrueForAll(sides, static side => side % SegmenterSpec.SideStep == 0);
        return areEven ? null : $"a segmenter's 'height', 'width' and 'patch' must be multiples of {SegmenterSpec.SideStep}";
    }
}
