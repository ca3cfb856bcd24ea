using System.Text.Json;
using System.Text.Json.Nodes;

namespace Skein.Data.Series;

/// <summary>What backtests have set after training, stored as <c>architecture.options</c> in <c>model.json</c>. Immutable.</summary>
/// <param name="HeldOutFrom">The first instant that had no part in fitting the model.</param>
/// <param name="Widths">Half of the width of the smoothing's 80 % interval at each step, in units of a series' spread.</param>
/// <param name="Plain">The effect of the trees on a forecast without any column in advance.</param>
/// <param name="Informed">Their effect on one with all such columns.</param>
internal sealed record ForecastCalibration(double HeldOutFrom, IReadOnlyList<double> Widths, TreeEffect Plain, TreeEffect Informed)
{
    /// <exception cref="InvalidDataException">The options are absent or damaged.</exception>
    public static ForecastCalibration Of(JsonNode? options, int horizon) => ForecastJson.Read(
        options, ForecastJson.Default.ForecastCalibration, "options",
        read => read.Widths.Count == horizon && read.Widths.Append(read.Plain.Width).Append(read.Informed.Width).All(static x => x >= 0));

    public JsonObject ToJson() => JsonSerializer.SerializeToNode(this, ForecastJson.Default.ForecastCalibration)!.AsObject();
}

/// <summary>The share of the trees' correction that is applied, and the factor by which it changes the width of an interval.</summary>
internal sealed record TreeEffect(double Weight, double Width);
