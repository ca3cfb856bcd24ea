using System.Runtime.CompilerServices;
using System.Text;
using System.Text.Json;

namespace Skein.Hosting.Observability;

/// <summary>The numbers of lines of JSON, by name. Not thread-safe.</summary>
/// <param name="create">Makes what keeps the numbers of a name; null for those that nobody wants.</param>
/// <param name="from">The first step that is wanted.</param>
/// <param name="to">The last step that is wanted.</param>
/// <param name="wanted">How many names are: the rest of a line that has had them is not looked at.</param>
internal sealed class MetricTable(
    Func<string, MetricSeries?> create, long from = 0, long to = long.MaxValue, int wanted = int.MaxValue)
{
    /// <summary>The time since the rank's process began to train, from which a time axis is made.</summary>
    public const string Clock = "elapsed_seconds";

    /// <summary>More names than anybody has; what comes after them is left out.</summary>
    private const int MostNames = 50_000;

    private static readonly Column Unwanted = new([], null);

    private readonly Dictionary<string, Column> columns = [];
    // Lines mostly have the same names in the same order.
    private readonly List<Column> order = [];
    private readonly List<(MetricSeries Series, float Value)> values = [];
    private MetricSeries? clock;
    private float passed;
    private float before;

    /// <summary>The name of a step: those of a federation are rounds.</summary>
    public string Axis { get; private set; } = "step";

    /// <summary>The names in the order in which they came, and whether there is anything but 0.</summary>
    public IEnumerable<(string Name, bool IsZero)> Names =>
        columns.Where(static column => column.Value.Series?.Buckets.Length > 0)
            .Select(static column => (column.Key, column.Value.Series!.Sum == 0));

    /// <summary>The numbers of a name; null where there are none.</summary>
    public MetricSeries? Find(string name) => columns.TryGetValue(name, out Column? column) ? column.Series : null;

    /// <summary>Adds a line.</summary>
    /// <returns>Its step; null where it is about none, or is no whole line.</returns>
    // Whoever opens a dashboard that has just been started waits for this.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public long? Add(ReadOnlySpan<byte> line)
    {
        values.Clear();
        long? step = null;
        var json = new Utf8JsonReader(line);
        try
        {
            if (!json.Read() || json.TokenType != JsonTokenType.StartObject) return null;
            for (int at = 0; json.Read() && json.TokenType == JsonTokenType.PropertyName; at++)
            {
                if (step is not null && (step < from || step > to || values.Count == wanted)) break;
                bool isAxis = step is null && (json.ValueTextEquals("step"u8) || json.ValueTextEquals("round"u8));
                if (isAxis) Axis = json.GetString()!;
                Column column = isAxis ? Unwanted : Next(ref json, at);
                json.Read();
                if (json.TokenType != JsonTokenType.Number) json.Skip();
                else if (isAxis) step = json.TryGetInt64(out long number) ? number : null;
                else if (column.Series is { } series) values.Add((series, (float)json.GetDouble()));
            }
        }
        // The latter for a name that is no UTF-8.
        catch (Exception error) when (error is JsonException or InvalidOperationException)
        {
            return null;
        }

        if (step is null || step < from || step > to) return step;
        foreach ((MetricSeries series, float value) in values)
        {
            if (float.IsFinite(value)) series.Add(step.Value, series == clock ? Continue(value) : value);
        }

        return step;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private Column Next(ref Utf8JsonReader json, int at)
    {
        if (at < order.Count && json.ValueTextEquals(order[at].Name)) return order[at];
        string name = json.GetString()!;
        if (!columns.TryGetValue(name, out Column? column))
        {
            if (columns.Count == MostNames) return Unwanted;
            columns.Add(name, column = new Column(Encoding.UTF8.GetBytes(name), create(name)));
            if (name == Clock) clock = column.Series;
        }

        if (at < order.Count) order[at] = column;
        else if (at == order.Count) order.Add(column);
        return column;
    }

    // A process that goes on with the training begins at 0 again.
    private float Continue(float time)
    {
        if (time < before) passed += before;
        before = time;
        return passed + time;
    }

    private sealed record Column(byte[] Name, MetricSeries? Series);
}
