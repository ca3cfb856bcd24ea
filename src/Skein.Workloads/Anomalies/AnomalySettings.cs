using System.Text.Json;
using System.Text.Json.Serialization;

namespace Skein.Workloads.Anomalies;

/// <summary>The options of a detector's architecture in <c>model.json</c>.</summary>
/// <param name="FalseAlarmRate">The share of normal rows that may raise an alarm.</param>
internal sealed record AnomalySettings(double FalseAlarmRate)
{
    public const double DefaultRate = 0.01;

    /// <summary>The score from which a row is an anomaly; null before calibration.</summary>
    public float? Threshold { get; init; }

    /// <summary>The result of <see cref="Anomalies.Drift.Of"/>.</summary>
    public IReadOnlyDictionary<string, float> Drift { get; init; } = new Dictionary<string, float>();

    /// <summary>The number of rows that <see cref="Neighbors"/> stores; 0 for a detector without them.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public int StoredRows { get; init; }

    /// <summary>Null for a detector without a machine or a clock.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public LevelCounts? Levels { get; init; }

    /// <exception cref="InvalidDataException">The options are damaged.</exception>
    public static AnomalySettings Of(ModelDescription description) => ModelDescription.ReadPart<AnomalySettings>(
        description.Architecture.Options, $"the detector's options in {ModelFolder.DescriptionFile} are damaged",
        static settings => settings is { FalseAlarmRate: > 0 and < 1, Threshold: null or > 0 }
            && settings.StoredRows is 0 or (> Neighbors.Surrounding and <= Neighbors.MaxRows)
            && (settings.Levels is not var (machines, cycles) || (machines > 0 && (cycles is 0 or 1 || cycles == machines)))
            && settings.Drift.Values.All(static allowance => allowance is >= 0 and <= 1000),
        "a value is missing or out of range");

    /// <exception cref="InvalidDataException">The options are damaged, or have no threshold.</exception>
    public static float ThresholdOf(ModelDescription description) => Of(description).Threshold
        ?? throw new InvalidDataException($"the detector's {ModelFolder.DescriptionFile} has no threshold: train it again");

    /// <summary>Returns the description of a detector with these options.</summary>
    public ModelDescription Describe(TablePreprocessor preprocessor, string model) => ApplyTo(new()
    {
        Architecture = new(ModelTasks.Anomaly, model),
        Task = ModelTasks.Anomaly,
        Preprocessing = preprocessor.ToJson(),
        Input = new("float32", [preprocessor.Width]),
    });

    public ModelDescription ApplyTo(ModelDescription description) => description with
    {
        Architecture = description.Architecture with { Options = JsonSerializer.SerializeToNode(this, ModelDescription.Json)!.AsObject() },
    };
}
