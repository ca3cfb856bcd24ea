using System.Text.Json;
using System.Text.Json.Serialization;

namespace Skein.Jobs.Strategies.Functions;

/// <summary>A request to train one worker's share of a round. Repeating it writes the same files with the same content.</summary>
internal sealed record Invocation
{
    /// <summary>The largest request or answer, in bytes. Tensors travel through the storage.</summary>
    public const int SizeLimit = 1 << 20;

    /// <summary>The most steps of a round, which bounds the size of an answer.</summary>
    public const int MaxSteps = 10_000;

    /// <summary>The header that carries the job's secret when <c>Authorization</c> holds a signature.</summary>
    public const string TokenHeader = "x-skein-token";

    public static readonly JsonSerializerOptions Json = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        DefaultIgnoreCondition = JsonIgnoreCondition.WhenWritingNull,
        RespectNullableAnnotations = true,
        MaxDepth = 16,
    };

    private static readonly StoredFormat Known = new("skein-invocation", 1);

    public string Format { get; init; } = Known.Name;

    public int Version { get; init; } = Known.Version;

    /// <summary>The <see cref="JobSpec"/>, as JSON.</summary>
    public required string Job { get; init; }

    /// <summary>A description of the driver's training data, which the function's must match.</summary>
    public required string Data { get; init; }

    /// <summary>Whether the storage has the list of the driver's files, which the function reads instead of all that it finds.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool HasListing { get; init; }

    /// <summary>The version of the Delta Lake table that the driver has read; null for other data.</summary>
    public long? DataVersion { get; init; }

    /// <summary>The checksum of the driver's <see cref="BaseModel"/>, which the function's must match; null without one.</summary>
    public string? BaseChecksum { get; init; }

    /// <summary>The copy of that model in the storage; null without one.</summary>
    public BaseModelFiles? BaseFiles { get; init; }

    public required string Storage { get; init; }

    public string? S3Endpoint { get; init; }

    /// <summary>Selects the job's folder in the storage.</summary>
    public required long JobId { get; init; }

    public int Worker { get; init; }

    /// <summary>The worker's state to start from; there is none at step 0.</summary>
    public StateKey From { get; init; }

    /// <summary>Whether the driver's synchronized parameters replace the worker's own first.</summary>
    public bool IsSynchronized { get; init; }

    /// <summary>The round's last step, and the driver that asks.</summary>
    public StateKey Until { get; init; }

    /// <summary>The time limit in seconds. The function saves and answers early rather than exceed it.</summary>
    public required double Seconds { get; init; }

    /// <exception cref="InvalidDataException">The request is malformed, out of range, or from a newer version.</exception>
    public static Invocation Parse(ReadOnlySpan<byte> json)
    {
        if (json.Length > SizeLimit) throw new InvalidDataException($"the request has {json.Length} bytes; the limit is {SizeLimit}");
        Known.Check("the request", json);
        Invocation? request;
        try
        {
            request = JsonSerializer.Deserialize<Invocation>(json, Json);
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"the request is not an invocation from skein train --functions: {error.Message}", error);
        }

        return request is { Worker: >= 0, From.Step: >= 0, Until.Step: > 0, Seconds: > 0 and <= FunctionSettings.LongestTimeLimit }
            && request.Format == Known.Name && request.Until.Step - request.From.Step is > 0 and <= MaxSteps
                ? request
                : throw new InvalidDataException("the request's format, worker, steps or time limit is invalid");
    }
}

/// <summary>Identifies the workers' files after a step.</summary>
/// <param name="Step">The number of steps taken.</param>
/// <param name="Driver">Random for each start of the driver, so that late results of a killed one are never read.</param>
internal readonly record struct StateKey(long Step, long Driver);

/// <summary>The answer to an <see cref="Invocation"/>.</summary>
internal sealed record InvocationResult
{
    /// <summary>The HTTP status. It is repeated here because Lambda's Invoke API has none.</summary>
    public required int Status { get; init; }

    /// <summary>Why the invocation failed; null if it succeeded.</summary>
    public string? Error { get; init; }

    /// <summary>The loss and its weight for each step taken, as pairs of float32. JSON numbers could not hold NaN.</summary>
    public byte[] Outcomes { get; init; } = [];

    /// <summary>The duration of the invocation.</summary>
    public double Seconds { get; init; }

    /// <summary>The part of it that was spent on training steps.</summary>
    public double TrainingSeconds { get; init; }

    [JsonIgnore]
    public int Steps => Outcomes.Length / (2 * sizeof(float));

    /// <summary>Whether another attempt might succeed.</summary>
    [JsonIgnore]
    public bool IsTransient => Status is 408 or 429 or >= 500;

    public static InvocationResult Unauthorized { get; } = new()
    {
        Status = 401,
        Error = "the secret was refused: give the driver and the function the same SKEIN_JOB_SECRET",
    };

    public byte[] ToJson() => JsonSerializer.SerializeToUtf8Bytes(this, Invocation.Json);
}
