using System.Text.Json;
using System.Text.Json.Serialization;

namespace Skein.Jobs.Status;

/// <summary>How a run stands.</summary>
internal enum RunStanding
{
    [JsonStringEnumMemberName("running")]
    Running,

    /// <summary>Stopped with a checkpoint, from which it can resume.</summary>
    [JsonStringEnumMemberName("saved")]
    Saved,

    [JsonStringEnumMemberName("failed")]
    Failed,

    /// <summary>The model is committed.</summary>
    [JsonStringEnumMemberName("done")]
    Done,
}

/// <summary>The content of <c>status.json</c>.</summary>
/// <param name="State">How the run stands.</param>
/// <param name="Step">The last completed step.</param>
/// <param name="Updated">The time of writing, in UTC.</param>
/// <param name="Message">The state in words, or the error.</param>
/// <param name="Job">The job's name, which tells it from earlier and later jobs in the directory.</param>
internal sealed record RunStatus(RunStanding State, long Step, DateTime Updated, string Message, string Job)
{
    [JsonPropertyOrder(-2)]
    public string Format { get; } = "skein-status";

    [JsonPropertyOrder(-1)]
    public int Version { get; } = 1;

    /// <summary>Returns null for any other content, which a new run replaces.</summary>
    public static RunStatus? Parse(byte[] json)
    {
        try
        {
            return JsonSerializer.Deserialize(json, StatusJson.Default.RunStatus);
        }
        catch (JsonException)
        {
            return null;
        }
    }

    public byte[] Serialize() => [.. JsonSerializer.SerializeToUtf8Bytes(this, StatusJson.Default.RunStatus), (byte)'\n'];
}

/// <summary>Where a job keeps its status.</summary>
/// <param name="Directory">The absolute path of the run directory, or of its staging directory.</param>
/// <param name="Job">The job's name, the same in all of its processes.</param>
/// <param name="Url">The run directory in a bucket; null for a local one.</param>
/// <param name="Endpoint">The value of <c>--s3-endpoint</c>.</param>
internal sealed record StatusPlace(string Directory, string Job, string? Url = null, string? Endpoint = null)
{
    /// <summary>Returns the place of a job that is one process.</summary>
    public static StatusPlace OfProcess(string directory) => new(directory, Guid.NewGuid().ToString("N"));
}

[JsonSourceGenerationOptions(PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower, UseStringEnumConverter = true)]
[JsonSerializable(typeof(RunStatus))]
[JsonSerializable(typeof(WorkerReport))]
internal sealed partial class StatusJson : JsonSerializerContext;
