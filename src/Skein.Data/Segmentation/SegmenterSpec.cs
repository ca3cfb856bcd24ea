using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation;

/// <summary>The input and the output of a segmenter.</summary>
/// <param name="Input">How a slice is decoded and standardized.</param>
/// <param name="Classes">Its classes.</param>
/// <param name="Neighbors">The number of slices on each side that are further channels; 0 for photos and color.</param>
internal sealed record SegmenterSpec(ImagePreprocessing Input, MaskClasses Classes, int Neighbors)
{
    /// <summary>The <see cref="Neighbors"/> of a new model for gray volumes.</summary>
    public const int UsualNeighbors = 2;

    /// <summary>The input's sides are multiples of this.</summary>
    public const int SideStep = 8;

    // Stretching a photo of 16:9 to 4:3 stays below this.
    private const double MaxDistortion = 1.4;

    private const string ValuesField = "mask_values", ThresholdField = "mask_threshold", IgnoredField = "ignored_value";

    /// <summary>The plane and the scale of the slices that it learns.</summary>
    public SliceGrid Grid { get; init; }

    public ScanModalities Modalities { get; init; } = ScanModalities.One;

    /// <summary>The shape of a slice with its neighbors, which the network takes.</summary>
    public ImageShape Stack => Input.Shape with { Channels = Input.Shape.Channels * Modalities.Count * ((2 * Neighbors) + 1) };

    /// <summary>Reads the <c>preprocessing</c> object of <c>model.json</c>.</summary>
    /// <exception cref="InvalidDataException">A field is missing or out of range.</exception>
    public static SegmenterSpec FromJson(JsonObject? json, IReadOnlyList<string> labels)
    {
        var input = ImagePreprocessing.FromJson(json);
        try
        {
            var classes = new MaskClasses(labels, json![ValuesField].Deserialize<int[]>() ?? [])
            {
                Threshold = json[ThresholdField].Deserialize<int?>(),
                IgnoredValue = json[IgnoredField].Deserialize<int?>(),
            };
            var spec = new SegmenterSpec(input, classes, json[SliceStack.Field].Deserialize<int>())
            {
                Grid = SliceGrid.Parse(name => json[name]?.ToString(), static problem => new JsonException(problem)),
                Modalities = ScanModalities.FromNames(json[SliceStack.ModalitiesField].Deserialize<string[]>()),
            };
            return spec.FindDefect() is { } defect ? throw new JsonException(defect) : spec;
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"model.json is damaged: {error.Message}", error);
        }
    }

    /// <summary>Returns the valid side that is nearest to a number of pixels.</summary>
    public static int RoundSide(double pixels) => SideStep * Math.Max(1, (int)Math.Round(pixels / SideStep));

    /// <summary>Returns the <c>preprocessing</c> object of <c>model.json</c>.</summary>
    public JsonObject ToJson()
    {
        JsonObject json = Input.ToJson();
        json[SliceStack.Field] = Neighbors;
        foreach ((string name, JsonNode? value) in Grid.ListFields().Where(static one => one.Value is not null)) json[name] = value;
        if (Modalities.ToJson() is { } modalities) json[SliceStack.ModalitiesField] = modalities;
        json[ValuesField] = JsonSerializer.SerializeToNode(Classes.Values);
        if (Classes.Threshold is { } threshold) json[ThresholdField] = threshold;
        if (Classes.IgnoredValue is { } ignored) json[IgnoredField] = ignored;
        return json;
    }

    /// <summary>Returns the way of a view to the network, and of its mask back to that view.</summary>
    public ScanTransform Plan(VolumeOutline view) =>
        Grid.Plan(new([view.Size.Width, view.Size.Height, view.Slices]), view.Spacing, (Input.Shape.Height, Input.Shape.Width));

    /// <summary>Returns the way of a view to the network, and of its mask back to the stored voxels.</summary>
    public ScanTransform Plan(ImageVolume view) => Grid.Plan(view.Order, view.Spacing, (Input.Shape.Height, Input.Shape.Width));

    /// <summary>Returns all slices on their canvases: [slices, height, width, channels].</summary>
    public byte[] Decode(ImageVolume view)
    {
        Modalities.CheckCount(view.Modalities.Length, view.Source);
        ScanTransform transform = Plan(view);
        ImageShape content = Input.Shape with { Height = transform.Box.Content.Height, Width = transform.Box.Content.Width };
        return SliceStack.Interleave([.. view.Modalities.Select(Paint)]);

        byte[] Paint(ImageVolume modality, int at)
        {
            ImageShape shape = content with { Range = SliceStack.ChooseRange(content.Range, at) };
            return transform.Paint((slice, pixels) => modality.Decode(slice, shape, pixels), shape.Channels);
        }
    }

    /// <summary>Returns the warnings about the geometry of scanned images.</summary>
    public Notice[] DescribeFlaws(MaskedImage[] images) =>
        ScanWarnings.Describe(images.Select(image => (image.Image, FindFlaws(image.Facts.Outline))), ReadingGroup.Alone);

    public ScanFlaws FindFlaws(VolumeOutline view)
    {
        ScanTransform transform = Plan(view);
        ScanFlaws flaws = view.Flaws;
        if (!Grid.KeepsScale && transform.Box.Distortion > MaxDistortion) flaws |= ScanFlaws.Stretched;
        if (transform.GuessesScale) flaws |= ScanFlaws.GuessedScale;
        if (Grid.DoubtsSpacing(view.Spacing, transform)) flaws |= ScanFlaws.DefaultSpacing;
        return flaws;
    }

    private string? FindDefect()
    {
        ImageShape shape = Input.Shape;
        if (shape.Height % SideStep != 0 || shape.Width % SideStep != 0) return $"a segmenter's sides must be multiples of {SideStep}";
        int max = shape.Channels == 1 ? SliceStack.MaxNeighbors : 0;
        if (Neighbors < 0 || Neighbors > max) return $"'{SliceStack.Field}' must be from 0 to {max}";
        if (Modalities.FindDefect(shape) is { } defect) return defect;
        bool hasClasses = Classes.Count is > 1 and <= MaskClasses.Max && Classes.Count == Classes.Labels.Count;
        return hasClasses ? null : $"a segmenter needs 2 to {MaskClasses.Max} labels, and as many '{ValuesField}'";
    }
}
