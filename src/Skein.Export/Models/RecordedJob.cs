using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Data;

namespace Skein.Export.Models;

/// <summary>The fields of a run's <c>job.json</c> that locate its held-out data.</summary>
internal sealed record RecordedJob
{
    private const int LargestBytes = 16 << 20;

    private static readonly JsonSerializerOptions Json = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };

    /// <summary>The name of a workload, or the path of the training data.</summary>
    public string? Workload { get; init; }

    public string? TestData { get; init; }

    public string? Text { get; init; }

    public double? ValidationSplit { get; init; }

    public int? ImageSize { get; init; }

    public long Seed { get; init; }

    public bool SkipBadRows { get; init; }

    [JsonExtensionData]
    public Dictionary<string, JsonElement> Other { get; set; } = [];

    /// <summary>The options that the job's tables were read with.</summary>
    [JsonIgnore]
    public TableOptions Reading =>
        TableOptions.Parse(flag => Other.GetValueOrDefault(flag[2..].Replace('-', '_')) is { ValueKind: JsonValueKind.String } value
            ? value.GetString()
            : null) with
        { SkipBadRows = SkipBadRows };

    /// <summary>Whether <see cref="InputFormat.ReadHeldOutAsync"/> returns the other rows instead: those that the run trained on.</summary>
    [JsonIgnore]
    public bool SelectsTrainingRows { get; init; }

    /// <summary>The path of the training data; null for a named workload.</summary>
    [JsonIgnore]
    public string? Data =>
        Workload is not null && (Path.IsPathRooted(Workload) || LocalPath.SchemeOf(Workload) is not null) ? Workload : null;

    /// <summary>Reads the job of the run that holds a model folder. It is empty if the folder was moved out of its run.</summary>
    /// <exception cref="JsonException">The file is damaged.</exception>
    public static RecordedJob Beside(string modelFolder)
    {
        var folder = new DirectoryInfo(Path.TrimEndingDirectorySeparator(Path.GetFullPath(modelFolder)));
        string file = Path.Combine(folder.Parent?.FullName ?? folder.FullName, RunFiles.Job);
        return folder.Name == RunFiles.ModelFolder && File.Exists(file)
            ? JsonSerializer.Deserialize<RecordedJob>(BoundedFile.ReadAllBytes(file, LargestBytes), Json) ?? new()
            : new();
    }
}
