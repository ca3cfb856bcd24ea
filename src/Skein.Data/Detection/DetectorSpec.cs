using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Preprocessing.Images;

namespace Skein.Data.Detection;

/// <summary>What a detector has learned from its data, beside its weights.</summary>
/// <param name="Input">How an image becomes its input.</param>
/// <param name="Labels">Its classes.</param>
/// <param name="Baseline">The boxes that a model would report in every image if it did not look at the pixels.</param>
internal sealed record DetectorSpec(ImagePreprocessing Input, IReadOnlyList<string> Labels, Box[] Baseline)
{
    /// <summary>The input's sides are multiples of this, the stride of the network's last stage.</summary>
    public const int SideStep = 32;

    private const string BaselineField = "baseline_boxes", ThresholdField = "box_threshold", LimitField = "max_boxes";
    private const int ComparedBoxes = 500, BaselineBoxesPerClass = 10;

    /// <summary>The score that a predicted box must exceed by default; null if the run chooses no <see cref="BoxThreshold"/>.</summary>
    public float? Threshold { get; init; }

    /// <summary>The number of boxes that an export has room for by default. Dense training images raise it.</summary>
    public int MaxBoxes { get; init; } = BoxSelection.MaxBoxes;

    /// <summary>Reads the <c>preprocessing</c> object of <c>model.json</c>.</summary>
    /// <exception cref="InvalidDataException">A field is missing or out of range.</exception>
    public static DetectorSpec FromJson(JsonObject? json, IReadOnlyList<string> labels)
    {
        var input = ImagePreprocessing.FromJson(json);
        input = input with { Shape = input.Shape with { KeepsProportions = InputCanvas.ReadKeepsProportions(json) } };
        try
        {
            float? threshold = json![ThresholdField].Deserialize<float?>();
            if (threshold is <= 0 or >= 1) throw new JsonException($"'{ThresholdField}' is {threshold}, but must be between 0 and 1");
            int max = json[LimitField].Deserialize<int?>() ?? BoxSelection.MaxBoxes;
            if (max < 1) throw new JsonException($"'{LimitField}' is {max}, but must be at least 1");
            Box[] baseline = [.. (json[BaselineField].Deserialize<float[][]>() ?? []).Select(ToBox)];
            return input.Shape is { Channels: 3 } shape && shape.Height % SideStep == 0 && shape.Width % SideStep == 0
                && labels.Count > 0 && labels.Distinct().Count() == labels.Count
                ? new(input, labels, baseline) { Threshold = threshold, MaxBoxes = max }
                : throw new JsonException($"a detector needs distinct labels, and RGB images whose sides are multiples of {SideStep}");
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"model.json is damaged: {error.Message}", error);
        }

        Box ToBox(float[] values) => values is [>= 0 and var label, var left, var top, var right, var bottom, var score]
            && label < labels.Count
            ? new(labels[(int)label], left, top, right, bottom, score)
            : throw new JsonException($"each of the '{BaselineField}' needs a class, four edges and a score");
    }

    /// <summary>Returns, for each class, the training boxes that match the most others of that class.</summary>
    /// <param name="training">Enumerated twice, because a copy of millions of boxes would be large.</param>
    public static Box[] FitBaseline(IEnumerable<Box> training)
    {
        IEnumerable<Box> objects = training.Where(static box => !box.IsCrowd);
        OrderedDictionary<string, (int Step, int Seen, List<Box> Sample)> classes = [];
        foreach ((string label, int count) in objects.CountBy(static box => box.Label))
        {
            classes[label] = (1 + (count / ComparedBoxes), 0, []);
        }

        foreach (Box box in objects)
        {
            (int step, int seen, List<Box> sample) = classes[box.Label];
            if (seen % step == 0) sample.Add(box);
            classes[box.Label] = (step, seen + 1, sample);
        }

        return [.. classes.Values.SelectMany(static one => FindUsual(one.Sample))];

        static List<Box> FindUsual(List<Box> sample)
        {
            return BoxSelection.Suppress(sample.Select(box => box with { Score = ShareNear(box) }), BaselineBoxesPerClass);

            float ShareNear(Box box) => sample.Count(other => box.IntersectionOverUnion(other) >= 0.5) / (float)sample.Count;
        }
    }

    /// <summary>Returns the <c>preprocessing</c> object of <c>model.json</c>.</summary>
    public JsonObject ToJson()
    {
        JsonObject json = Input.ToJson();
        if (Input.Shape.KeepsProportions) json[InputCanvas.Field] = true;
        Dictionary<string, int> classes = IndexLabels();
        json[BaselineField] = JsonSerializer.SerializeToNode(
            Array.ConvertAll(Baseline, box => (float[])[classes[box.Label], box.Left, box.Top, box.Right, box.Bottom, box.Score]));
        if (Threshold is not null) json[ThresholdField] = Threshold;
        if (MaxBoxes != BoxSelection.MaxBoxes) json[LimitField] = MaxBoxes;
        return json;
    }

    public Dictionary<string, int> IndexLabels() => Labels.Index().ToDictionary(static one => one.Item, static one => one.Index);
}
