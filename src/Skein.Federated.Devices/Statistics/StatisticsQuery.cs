using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Privacy;

namespace Skein.Federated.Devices.Statistics;

/// <summary>
/// One request of a coordinator to its devices. Each answers with a vector of integers, of which only the sum over all devices is used.
/// Immutable.
/// </summary>
internal sealed partial class StatisticsQuery
{
    /// <summary>The largest number of integers in an answer: 128 MiB.</summary>
    internal const int LargestLength = 1 << 24;

    internal StatisticsQuery(IReadOnlyList<ColumnSum> sums, StatisticsNoise? noise)
    {
        long length = sums.Sum(static sum => sum.Length);
        if (length is < 1 or > LargestLength)
        {
            throw new ArgumentException(
                $"the column statistics need {length} numbers, and the limit is {LargestLength}: use fewer columns");
        }

        if (noise is { Multiplier: not (>= SampledGaussian.MinNoise and <= StatisticsNoise.LargestMultiplier) })
        {
            throw new ArgumentException(
                $"the noise multiplier of the column statistics is {noise.Multiplier}: it must be from {SampledGaussian.MinNoise} to "
                + $"{StatisticsNoise.LargestMultiplier}");
        }

        (Sums, Noise, Length) = (sums, noise, (int)length);
    }

    /// <summary>The number of integers in an answer.</summary>
    public int Length { get; }

    /// <summary>The differential privacy of the answers; null for exact answers.</summary>
    public StatisticsNoise? Noise { get; }

    internal IReadOnlyList<ColumnSum> Sums { get; }

    /// <summary>The integer that stands for 1. Under noise it gives each row's whole contribution a norm of at most 1.</summary>
    internal double Unit => Noise is null ? 1 : Noise.Scale / Math.Sqrt(Sums.Count);

    /// <summary>Returns the query as it is sent.</summary>
    public byte[] ToJson() => JsonSerializer.SerializeToUtf8Bytes(new Content(Sums, Noise), QueryJson.Default.Content);

    /// <summary>Reads a query that a coordinator sent.</summary>
    /// <exception cref="FederatedException">It is invalid, or asks for something that its noise would not hide.</exception>
    internal static StatisticsQuery Parse(ReadOnlySpan<byte> json)
    {
        try
        {
            Content content = JsonSerializer.Deserialize(json, QueryJson.Default.Content) ?? throw new JsonException("it is empty");
            return content.Sums.All(sum => sum?.IsValid(content.Noise is not null) == true)
                && Enum.IsDefined(content.Noise?.Scope ?? default)
                ? new StatisticsQuery(content.Sums, content.Noise)
                : throw new JsonException("one of its sums is out of range");
        }
        catch (Exception error) when (error is JsonException or NotSupportedException or ArgumentException)
        {
            throw new FederatedException(
                $"cannot answer the coordinator's request for column statistics ({error.Message}): use the same version of Skein", error);
        }
    }

    /// <summary>Adds a device's answer, without noise, to <paramref name="total"/>.</summary>
    internal void AddTo(Span<long> total, LocalColumns columns)
    {
        bool isMean = Noise is { Scope: not PrivacyScope.Samples };
        Span<long> answer = isMean ? new long[Length] : total, rest = answer;
        foreach (ColumnSum sum in Sums)
        {
            sum.AddTo(rest[..(int)sum.Length], columns, Noise is null ? null : Unit);
            rest = rest[(int)sum.Length..];
        }

        // Integer division rounds towards zero, so the norm cannot grow.
        for (int i = 0; isMean && i < answer.Length; i++) total[i] += answer[i] / Math.Max(1, columns.Rows);
    }

    private sealed record Content(IReadOnlyList<ColumnSum> Sums, StatisticsNoise? Noise);

    [JsonSourceGenerationOptions(
        PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower, RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true)]
    [JsonSerializable(typeof(Content))]
    private sealed partial class QueryJson : JsonSerializerContext;
}
