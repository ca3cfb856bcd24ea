using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using Skein.Core.Files;
using Skein.Training;
using Skein.Training.Checkpointing;

namespace Skein.Workloads;

/// <summary>The content of <c>model.json</c>: everything but the weights that is needed to rebuild a model and to feed it.</summary>
public sealed record ModelDescription
{
    /// <summary>The largest <c>model.json</c> that is read, in bytes. An export holds it as one string.</summary>
    internal const int SizeLimit = 1_000_000_000;

    internal static readonly JsonSerializerOptions Json = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true,
        WriteIndented = true,
    };

    /// <summary>The same notation on a single line, for the header of a file or a state.</summary>
    internal static readonly JsonSerializerOptions Line = new(Json) { WriteIndented = false };

    private static readonly StoredFormat Format = StoredFormat.Model;

    /// <summary>Identifies the code that builds the network.</summary>
    public required ModelArchitecture Architecture { get; init; }

    /// <summary>One of <see cref="ModelTasks"/>. Default: <see cref="ModelTasks.Custom"/>.</summary>
    public string Task { get; init; } = ModelTasks.Custom;

    /// <summary>
    /// How raw data becomes the network's input, or null if it is passed unchanged. The field <c>kind</c> is <c>table</c>, <c>image</c>,
    /// <c>standardize</c> or <c>tokens</c>; docs/reference/stored-formats.md describes each.
    /// </summary>
    public JsonObject? Preprocessing { get; init; }

    /// <summary>The classes in the order of the network's outputs, spelled as in the training data. Empty for other tasks.</summary>
    public IReadOnlyList<string> Labels { get; init; } = [];

    /// <summary>The network's input after preprocessing, or null if it is unknown.</summary>
    public ModelInput? Input { get; init; }

    /// <summary>The input range of each layer that quantization-aware training learned; null for other models.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public IReadOnlyDictionary<string, ActivationRange>? ActivationRanges { get; init; }

    /// <summary>The guarantee of a model that a federation has trained with differential privacy; null for other models.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public PrivacyStatement? PrivacyStatement { get; init; }

    /// <summary>The <c>kind</c> of <see cref="Preprocessing"/>, or null.</summary>
    [JsonIgnore]
    public string? PreprocessingKind => Preprocessing?["kind"] is JsonValue kind && kind.TryGetValue(out string? name) ? name : null;

    /// <summary>The SHA-256 of <c>model.safetensors</c>. Null skips the check.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal string? WeightsSha256 { get; init; }

    /// <summary>The <see cref="Workload.Settings"/> that the model was trained with, each as <c>NAME=VALUE</c>; null for none.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal IReadOnlyList<string>? Settings { get; init; }

    /// <summary>The held-out errors of a table's regression model; null if they are unknown.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal IntervalCalibration? IntervalCalibration { get; init; }

    /// <summary>Whether a federation has left the last layers to its sites, so that they have their initial values here.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal bool HasUntrainedHead { get; init; }

    /// <summary>The step of the checkpoint that the model was assembled from; null for the model of a finished run.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal long? CheckpointStep { get; init; }

    /// <summary>Describes one of a workload's models.</summary>
    /// <param name="workload">A built-in workload or your own.</param>
    /// <param name="model">The name of one of its models.</param>
    /// <param name="data">Supplies the input shape and the task of a workload without <see cref="Workload.DescribeModel"/>.</param>
    public static ModelDescription Of(Workload workload, string model, WorkloadData? data = null)
    {
        ArgumentNullException.ThrowIfNull(workload);
        ModelDescription description = workload.DescribeModel?.Invoke(model) ?? new() { Architecture = new(workload.Name, model) };
        description = description with { Settings = WorkloadSettings.Format(workload) };
        if (data is null || workload.DescribeModel is not null) return description;

        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = data.Train.Gather([0L], CPU);
        bool isClass = labels.dtype == ScalarType.Int64;
        return description with
        {
            Input = new(features.dtype.ToString().ToLowerInvariant(), features.shape[1..]),
            Task = labels.numel() != 1 ? ModelTasks.Custom : isClass ? ModelTasks.Classification : ModelTasks.Regression,
        };
    }

    /// <summary>Parses the content of a <c>model.json</c>. Does not load LibTorch.</summary>
    /// <param name="json">The content, in UTF-8.</param>
    /// <param name="source">The name of the file, for error messages.</param>
    /// <exception cref="InvalidDataException">The content is damaged, of another format, or from a newer version of Skein.</exception>
    public static ModelDescription Parse(ReadOnlySpan<byte> json, string source)
    {
        try
        {
            json = EncodedText.ReadAllAsUtf8(json.ToArray(), source);
            JsonNode? root = JsonNode.Parse(json, documentOptions: new() { AllowDuplicateProperties = false });
            if (root is not JsonObject fields || fields["format"]?.ToString() != Format.Name)
            {
                throw new InvalidDataException($"{source} does not describe a Skein model: its 'format' is not \"{Format.Name}\"");
            }

            Format.Check(source, json);
            ModelDescription description = fields.Deserialize<ModelDescription>(Json)!;
            return description.Labels.Concat(description.Settings ?? []).Contains(null)
                ? throw new JsonException("a label or setting is null")
                : description;
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException)
        {
            throw new InvalidDataException($"{source} is damaged: {error.Message}", error);
        }
    }

    /// <summary>Returns a copy whose <see cref="Preprocessing"/> records a target, with its decision threshold, as <c>target</c>.</summary>
    public ModelDescription WithTarget(Target target)
    {
        JsonObject preprocessing = Preprocessing?.DeepClone().AsObject() ?? [];
        preprocessing["target"] = JsonSerializer.SerializeToNode(target, Json);
        return this with { Preprocessing = preprocessing };
    }

    /// <summary>Returns the target that <see cref="WithTarget"/> stored, or else one with the <see cref="Labels"/>.</summary>
    /// <exception cref="InvalidDataException">The stored target is damaged, or contradicts the labels.</exception>
    public Target ReadTarget() => Preprocessing?["target"] is not { } stored ? new("label") { Labels = Labels } : ReadPart<Target>(
        stored, $"the target in {ModelFolder.DescriptionFile} is damaged",
        target => target.Labels.SequenceEqual(Labels) && target.PositiveClass is 0 or 1 && target.HasValidCalibration,
        "it contradicts 'labels', or its 'calibration' is invalid");

    /// <summary>Returns the content of <c>model.json</c> in UTF-8, with the format's name and version.</summary>
    public byte[] ToJson() => ModelFiles.Serialize(ToFields());

    internal JsonObject ToFields() => JsonSerializer.SerializeToNode(this, Json)!.AsObject();

    /// <inheritdoc cref="PreprocessingDigest"/>
    internal string DigestPreprocessing() => PreprocessingDigest.Of(Preprocessing, ReadTarget());

    /// <summary>Reads the description in a model folder.</summary>
    internal static ModelDescription Read(string folder)
    {
        string file = Path.Combine(folder, ModelFolder.DescriptionFile);
        return Parse(BoundedFile.ReadAllBytes(file, SizeLimit), file);
    }

    /// <summary>Parses and checks a part of a description that a task defines.</summary>
    /// <exception cref="InvalidDataException">Says <paramref name="failure"/>, then the JSON error or the given reason.</exception>
    internal static T ReadPart<T>(JsonNode? part, string failure, Func<T, bool> isValid, string whyInvalid)
    {
        try
        {
            return part.Deserialize<T>(Json) is { } parsed && isValid(parsed) ? parsed : throw new JsonException(whyInvalid);
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{failure}: {error.Message}", error);
        }
    }

    /// <exception cref="InvalidDataException">The weights are not those that this description was written for.</exception>
    internal void VerifyChecksum(string weights)
    {
        if (WeightsSha256 is { } expected && ModelFiles.Sha256(weights) != expected)
        {
            throw new InvalidDataException(
                $"{weights} is damaged or belongs to another model: its checksum differs from 'weights_sha256' in "
                + $"{ModelFolder.DescriptionFile}. If you changed the weights on purpose, remove that field");
        }
    }
}

/// <summary>Identifies the code that builds a network.</summary>
/// <param name="Workload">The workload's name; <c>table</c> for a model trained on a table; any name for your own module.</param>
/// <param name="Model">The name of the model within the workload, such as <c>mlp</c>.</param>
/// <param name="Options">The sizes that the names do not determine, or null.</param>
public sealed record ModelArchitecture(string Workload, string Model, JsonObject? Options = null);

/// <summary>The tensor that a network takes.</summary>
/// <param name="Dtype">The element type in lower case, such as <c>float32</c> or <c>int64</c>.</param>
/// <param name="Shape">The shape of one sample, without the batch dimension.</param>
public sealed record ModelInput(string Dtype, IReadOnlyList<long> Shape);

/// <summary>The values of <see cref="ModelDescription.Task"/>.</summary>
public static class ModelTasks
{
    /// <summary>The network returns one logit for each class: [n, classes].</summary>
    public const string Classification = "classification";

    /// <summary>The network returns one number for each sample: [n].</summary>
    public const string Regression = "regression";

    /// <summary>The model ranks items for a user's history of clicks or purchases.</summary>
    public const string Recommend = "recommend";

    /// <summary>The network maps token ids [n, t] to the logits of the next tokens [n, t, vocabulary].</summary>
    public const string LanguageModel = "language-model";

    /// <summary>The network returns each row's anomaly score and its loss: [n, 2].</summary>
    public const string Anomaly = "anomaly";

    /// <summary>The network returns a box and one logit for each class at each cell of a grid: [n, cells, 4 + classes].</summary>
    public const string Detection = "detection";

    /// <summary>The network returns one logit for each class at each pixel: [n, classes, height, width].</summary>
    public const string Segmentation = "segmentation";

    /// <summary>The model forecasts series; its trees correct an exponential smoothing.</summary>
    public const string Forecast = "forecast";

    /// <summary>Skein does not know the meaning of the network's output.</summary>
    public const string Custom = "custom";
}
