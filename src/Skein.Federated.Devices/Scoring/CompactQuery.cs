using System.Numerics.Tensors;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;

namespace Skein.Federated.Devices.Scoring;

/// <summary>Answers a <see cref="CompactQuery"/> about a global model, without its noise.</summary>
internal delegate Task<long[]> CompactScorer(float[] parameters, CompactQuery query, CancellationToken cancellationToken);

/// <summary>A row's log-odds, predicted class or standardized prediction, and its class or standardized target.</summary>
internal readonly record struct ScoredRow(float Output, float Label);

/// <summary>
/// A request for a few sums of a network's outputs. They need no task's code, so edge devices can answer, and each protected unit adds a
/// norm of at most 1, so noise can cover them. Immutable.
/// </summary>
/// <remarks>
/// Two classes give the negative and the positive rows in each bin of log-odds. More classes give the wrong and the right predictions of
/// each. A regression gives its rows, absolute and squared errors, and its baseline's signed, absolute and squared errors.
/// </remarks>
/// <param name="Classes">The number of classes; 0 for a regression.</param>
/// <param name="Positive">The positive one of two classes.</param>
/// <param name="Baseline">The standardized constant with which a regression is compared.</param>
/// <param name="Edges">The ascending log-odds at which the bins after the first begin.</param>
/// <param name="IsCalibration">Whether it asks about the training rows, for a threshold; otherwise about the held-out ones.</param>
/// <param name="Noise">Null for exact sums.</param>
internal sealed partial record CompactQuery(
    int Classes, int Positive, float Baseline, float[] Edges, bool IsCalibration, StatisticsNoise? Noise)
{
    /// <summary>A device without test data holds out one row in so many.</summary>
    public const int HeldOutOneIn = 5;

    /// <summary>The most classes or bins.</summary>
    public const int MaxBins = 1000;

    /// <summary>The standardized error at which a regression's rows are clipped under noise.</summary>
    public const double LargestNoisyError = 3;

    private const double LargestExactError = 1000, ExactUnit = 1 << 24;

    // The largest sums of one row become (1, 1, 4, 1, 1, 4) / 6, whose norm is 1. The squares are usually far below theirs.
    private static readonly double[] ErrorWeights = [1 / 6.0, 1 / 18.0, 4 / 54.0, 1 / 18.0, 1 / 18.0, 4 / 54.0];

    internal int Length => Classes switch
    {
        0 => ErrorWeights.Length,
        2 => 2 * (Edges.Length + 1),
        _ => 2 * Classes,
    };

    /// <summary>The integer that stands for 1 in an answer.</summary>
    internal double Unit => Noise?.Scale ?? ExactUnit;

    /// <exception cref="FederatedException">The query is invalid.</exception>
    public static CompactQuery Parse(ReadOnlySpan<byte> json)
    {
        try
        {
            CompactQuery? query = JsonSerializer.Deserialize(json, CompactJson.Default.CompactQuery);
            bool isValid = query is { Classes: 0 or (>= 2 and <= MaxBins), Positive: 0 or 1, Edges.Length: < MaxBins };
            return isValid && query!.Noise?.IsValid != false ? query : throw new JsonException("a setting is out of range");
        }
        catch (JsonException error)
        {
            throw new FederatedException(
                $"cannot answer the coordinator's request for a score ({error.Message}): use the same version of Skein", error);
        }
    }

    public byte[] ToJson() => JsonSerializer.SerializeToUtf8Bytes(this, CompactJson.Default.CompactQuery);

    /// <summary>Returns the factor that a sum has in an answer, beside the <see cref="Unit"/>.</summary>
    public double WeightOf(int sum) => Classes == 0 && Noise is not null ? ErrorWeights[sum] : 1;

    /// <summary>Reduces a network's logits, or its standardized prediction, to what the sums need.</summary>
    /// <exception cref="FederatedException">The query is about another model.</exception>
    public ScoredRow Score(ReadOnlySpan<float> outputs, float label)
    {
        if (outputs.Length != Math.Max(1, Classes))
        {
            throw new FederatedException($"the coordinator asks for a score of {Classes} classes, but the model has {outputs.Length}");
        }

        return Classes switch
        {
            0 => new(outputs[0], label),
            2 => new(outputs[Positive] - outputs[1 - Positive], label),
            _ => new(TensorPrimitives.IndexOfMax(outputs), label),
        };
    }

    /// <summary>Returns a device's answer without noise.</summary>
    /// <param name="rows">Its rows.</param>
    /// <param name="groups">The group of each, which the privacy of samples protects as a whole; null for none.</param>
    public long[] Sum(IEnumerable<ScoredRow> rows, int[]? groups = null)
    {
        var answer = new long[Length];
        var sums = new double[Length];
        foreach (IGrouping<int, ScoredRow> unit in rows.Index().GroupBy(row => UnitOf(row.Index), static row => row.Item))
        {
            Array.Clear(sums);
            foreach (ScoredRow row in unit) Add(sums, row);
            double scale = Unit / ChooseDivisor(sums, unit.Count());

            // The conversion rounds towards zero, so the norm cannot grow.
            for (int sum = 0; sum < sums.Length; sum++) answer[sum] += (long)(sums[sum] * WeightOf(sum) * scale);
        }

        return answer;

        int UnitOf(int row) => Noise?.Scope == PrivacyScope.Samples ? groups?[row] ?? row : 0;
    }

    // The mean of rows in many bins would have a small norm, and a rare class would drown in the noise.
    private double ChooseDivisor(double[] sums, int rows)
    {
        if (Noise is null) return 1;
        return Classes == 2 ? TensorPrimitives.Norm<double>(sums) : rows;
    }

    private void Add(double[] sums, ScoredRow row)
    {
        if (Classes == 0)
        {
            double error = Clip(row.Label - row.Output);
            double deviation = Clip(row.Label - Baseline);
            ReadOnlySpan<double> terms = [1, Math.Abs(error), error * error, deviation, Math.Abs(deviation), deviation * deviation];
            TensorPrimitives.Add(sums, terms, sums);
        }
        else if (Classes == 2)
        {
            int found = Array.BinarySearch(Edges, row.Output);
            int bin = found < 0 ? ~found : found + 1;
            sums[(2 * bin) + (row.Label == Positive ? 1 : 0)]++;
        }
        else
        {
            sums[(2 * (int)row.Label) + (row.Output == row.Label ? 1 : 0)]++;
        }
    }

    // NaN counts as the largest error.
    private double Clip(double error)
    {
        double largest = Noise is null ? LargestExactError : LargestNoisyError;
        return Math.Max(-largest, double.MinNumber(error, largest));
    }

    [JsonSourceGenerationOptions(PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower)]
    [JsonSerializable(typeof(CompactQuery))]
    private sealed partial class CompactJson : JsonSerializerContext;
}
