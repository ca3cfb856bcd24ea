using System.Globalization;
using System.Text;

namespace Skein.Data.Prediction;

/// <summary>Formats metrics for a terminal.</summary>
internal static class MetricTable
{
    /// <summary>The width of a standard terminal.</summary>
    internal const int LineWidth = 80;

    /// <summary>Names the baseline of a classifier or a regression model with these metrics.</summary>
    internal static string BaselineOf(IReadOnlyDictionary<string, double> metrics) =>
        metrics.ContainsKey("rmse") ? "the training mean" : "the most frequent class";

    /// <summary>Returns the table with columns for the model's confidence intervals and an initial model's metrics, if given.</summary>
    internal static string Format(
        string title, IReadOnlyDictionary<string, double> model, IReadOnlyDictionary<string, double>? baseline,
        IReadOnlyDictionary<string, double[]>? intervals, IReadOnlyDictionary<string, double>? initial = null, string? baselineName = null)
    {
        int width = model.Keys.Append(title).Max(static name => name.Length);
        var table = new StringBuilder($"{title.PadRight(width)}  {"model",10}{Cell("95% interval")}{Old("initial")}");
        string? footnote = null;
        if (baseline is not null)
        {
            table.Append(CultureInfo.InvariantCulture, $"  {"baseline",10}");
            baselineName ??= BaselineOf(model);
            string aside = $" ({baselineName})";
            if (table.Length + aside.Length <= LineWidth) table.Append(aside);
            else footnote = $"\nbaseline: {baselineName}";
        }

        foreach ((string name, double value) in model)
        {
            string range = intervals?.GetValueOrDefault(name) is [var low, var high] ? $"{Text(low, value)} to {Text(high, value)}" : "";
            string before = initial?.TryGetValue(name, out double old) == true ? Text(old, value) : "";
            string naive = baseline?.TryGetValue(name, out double plain) == true ? $"  {Text(plain, value),10}" : "";
            table.Append(CultureInfo.InvariantCulture, $"\n{name.PadRight(width)}  {Text(value),10}{Cell(range)}{Old(before)}{naive}");
        }

        return table.Append(footnote).ToString();

        string Cell(string text) => intervals is null ? "" : $"  {text,20}";

        string Old(string text) => initial is null ? "" : $"  {text,10}";
    }

    internal static string Text(double value) => Text(value, beside: value);

    /// <summary>Formats a value with the decimals of the one beside it, unless their magnitudes are too far apart.</summary>
    internal static string Text(double value, double beside)
    {
        const double LargestRatio = 100;
        bool isComparable = Math.Abs(value / beside) is >= 1 / LargestRatio and <= LargestRatio && Math.Abs(value) >= 1e-4;
        string format = Math.Abs(isComparable ? beside : value) switch
        {
            >= 1e9 or (> 0 and < 1e-4) => "0.00e0",
            >= 1000 => "0",
            >= 100 => "0.0",
            >= 10 => "0.00",
            _ => "0.0000",
        };
        return value.ToString(format, CultureInfo.InvariantCulture);
    }
}
