using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;

namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>What backtests have set after training, stored as <c>architecture.options</c> in <c>model.json</c>. Immutable.</summary>
/// <param name="HeldOutFrom">The first instant that had no part in fitting the model.</param>
/// <param name="Widths">Half of the width of the 80 % interval at each step without the trees, in units of a series' spread.</param>
/// <param name="Plain">The blend of a forecast without any column in advance.</param>
/// <param name="Informed">That of one with all such columns.</param>
internal sealed record ForecastCalibration(double HeldOutFrom, IReadOnlyList<double> Widths, ForecastBlend Plain, ForecastBlend Informed)
{
    /// <summary>The share of the true values that the intervals should contain.</summary>
    public const double Coverage = 0.8;

    /// <summary>The <see cref="Widths"/> of an informed forecast; null if they are the same.</summary>
    public IReadOnlyList<double>? InformedWidths { get; init; }

    /// <summary>The season of the naive forecast that replaces the blends, because it has beaten them; otherwise null.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public int? NaiveSeason { get; init; }

    /// <exception cref="InvalidDataException">The options are absent or damaged.</exception>
    public static ForecastCalibration Of(JsonNode? options, int horizon) => ForecastJson.Read(
        options, ForecastJson.Default.ForecastCalibration, "options",
        read => read is { Plain.Width: >= 0, Informed.Width: >= 0, NaiveSeason: null or > 0 }
            && new[] { read.Widths, read.InformedWidths ?? read.Widths }.All(all => all.Count == horizon && all.All(static x => x >= 0)));

    public ForecastBlend BlendOf(bool isInformed) => isInformed ? Informed : Plain;

    public double WidthAt(int step, bool isInformed) => isInformed && InformedWidths is { } own ? own[step - 1] : Widths[step - 1];

    public ForecastCalibration Widen(double factor) => this with
    {
        Widths = [.. Widths.Select(width => factor * width)],
        InformedWidths = InformedWidths?.Select(width => factor * width).ToArray(),
    };

    public JsonObject ToJson() => JsonSerializer.SerializeToNode(this, ForecastJson.Default.ForecastCalibration)!.AsObject();
}

/// <summary>How the corrected smoothing and the <see cref="ClassicalForecast"/> form a forecast.</summary>
/// <param name="Weight">The share of the trees' correction that is applied to the smoothing.</param>
/// <param name="Width">The factor by which the trees change the width of an interval.</param>
/// <param name="Theta">The share of Theta.</param>
/// <param name="Trend">The share of the series' own smoothing.</param>
internal sealed record ForecastBlend(double Weight, double Width, double Theta = 0, double Trend = 0)
{
    /// <summary>Returns the blend's distance from the smoothed forecast, given those of its parts.</summary>
    public double Shift(double correction, ClassicalShift classical) => double.Lerp(
        ((1 - Theta - Trend) * Weight * correction) + (Theta * classical.Theta) + (Trend * classical.Trend),
        (classical.Theta + classical.Trend) / 2, classical.NewSeason);
}
