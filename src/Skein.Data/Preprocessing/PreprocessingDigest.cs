using System.Security.Cryptography;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>Identifies what a model's weights depend on in its preprocessing: the features, the classes and the scale.</summary>
internal static class PreprocessingDigest
{
    public static string Of(JsonNode? preprocessing, Target target)
    {
        JsonObject fitted = preprocessing?.DeepClone().AsObject() ?? [];
        fitted["target"] = JsonSerializer.SerializeToNode<object[]>([target.Labels, target.Center, target.Spread, target.IsSkewed]);
        fitted.Remove("reading");
        fitted.Remove("quantiles");
        // A fine-tune's outcome, which changes no input.
        fitted.Remove("unchanged");
        // A checkpoint's best value so far is one of this metric.
        if (target.Metric is { } metric) fitted["metric"] = metric;
        return Convert.ToHexStringLower(SHA256.HashData(JsonSerializer.SerializeToUtf8Bytes(fitted)));
    }
}
