using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Images;

/// <summary>How an image becomes a model's input: it is decoded to a shape, and each channel is standardized. Immutable.</summary>
/// <remarks>
/// Tasks add their own fields to the object. A detector adds <c>keeps_proportions</c>, <c>baseline_boxes</c> and <c>box_threshold</c>,
/// which is 0.05 if absent. A classifier or detector may have <c>turns_scans</c>. A segmenter adds <c>keeps_scale</c>,
/// <c>pixel_spacing</c>, <c>neighbor_slices</c>, <c>modalities</c>, <c>slice_plane</c>, <c>mask_values</c>, <c>mask_threshold</c> and
/// <c>ignored_value</c>. The mask value of a color is 2^24 plus its RGB value.
/// </remarks>
/// <param name="Shape">The size and channels that <see cref="ImageDecoder"/> produces.</param>
/// <param name="Mean">Each channel's mean, of pixels scaled to 0..1.</param>
/// <param name="Deviation">Each channel's standard deviation on the same scale; above 0.</param>
internal sealed record ImagePreprocessing(ImageShape Shape, IReadOnlyList<double> Mean, IReadOnlyList<double> Deviation)
{
    /// <summary>The <c>kind</c> of this preprocessing in <c>model.json</c>.</summary>
    public const string Kind = "image";

    /// <summary>The largest height or width of a model's input.</summary>
    public const int MaxSide = 4096;

    private const string WhiteLevel = PixelRange.WhiteLevelField;

    private static readonly double[] ImageNetMean = [0.485, 0.456, 0.406], ImageNetDeviation = [0.229, 0.224, 0.225];

    /// <summary>Whether the statistics are those that networks pretrained on ImageNet expect.</summary>
    public bool MatchesImageNet => Mean.SequenceEqual(ImageNetMean) && Deviation.SequenceEqual(ImageNetDeviation);

    /// <summary>How the table that listed the training images was read; null if there was none.</summary>
    internal TableReading? Reading { get; init; }

    /// <summary>Reads the <c>preprocessing</c> object of <c>model.json</c>.</summary>
    /// <exception cref="InvalidDataException">A field is missing or out of range.</exception>
    public static ImagePreprocessing FromJson(JsonObject? json)
    {
        var shape = new ImageShape(Read<int>("height"), Read<int>("width"), Read<int>("channels"));
        if (json!.ContainsKey(PixelRange.Field)) shape = shape with { Range = PixelRange.FromJson(json) };
        else if (json.ContainsKey(WhiteLevel)) shape = shape with { WhiteLevel = Read<ushort>(WhiteLevel) };
        if (json.ContainsKey(SliceGrid.TurnField)) shape = shape with { TurnsScans = Read<bool>(SliceGrid.TurnField) };
        (double[] mean, double[] deviation) = (Read<double[]>("mean"), Read<double[]>("std"));
        return shape is { Height: > 0 and <= MaxSide, Width: > 0 and <= MaxSide, Channels: 1 or 3 }
            && mean.Length == shape.Channels && deviation.Length == shape.Channels && deviation.All(static value => value > 0)
            ? new ImagePreprocessing(shape, mean, deviation) { Reading = TableReading.Of(json) }
            : throw new InvalidDataException(
                "the image preprocessing needs a valid size, 1 or 3 channels, and a 'mean' and 'std' for each");

        T Read<T>(string name)
        {
            try
            {
                return (json?[name] ?? throw new JsonException()).Deserialize<T>()!;
            }
            catch (JsonException error)
            {
                throw new InvalidDataException($"the image preprocessing in model.json lacks a valid '{name}'", error);
            }
        }
    }

    /// <summary>Returns the <c>preprocessing</c> object of <c>model.json</c>.</summary>
    public JsonObject ToJson()
    {
        var json = new JsonObject
        {
            ["kind"] = Kind,
            ["height"] = Shape.Height,
            ["width"] = Shape.Width,
            ["channels"] = Shape.Channels,
            ["mean"] = JsonSerializer.SerializeToNode(Mean),
            ["std"] = JsonSerializer.SerializeToNode(Deviation),
        };
        if (Shape.Range is { } range) json[PixelRange.Field] = range.ToString();

        // Programs that scale pixels by the white level keep working wherever it describes the range.
        if (Shape.Mapping is { IsRelative: false, Low: 0, High: <= ushort.MaxValue and var white } && double.IsInteger(white))
        {
            json[WhiteLevel] = (int)white;
        }

        if (Shape.TurnsScans) json[SliceGrid.TurnField] = true;
        if (Reading is not null) json[TableReading.Field] = Reading.ToJson();
        return json;
    }

    internal static ImagePreprocessing ForImageNet(ImageShape shape) => new(shape, [.. ImageNetMean], [.. ImageNetDeviation]);
}
