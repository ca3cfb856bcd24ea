using System.Runtime.CompilerServices;
using System.Text;
using System.Text.Json;

namespace Skein.Core.Runs;

/// <summary>One metric in a line of a metrics file.</summary>
/// <param name="Id">A small number that identifies the name within one <see cref="MetricParser"/>, from 0.</param>
/// <param name="Name">The field's name.</param>
/// <param name="Value">The value, or its mean per step in an aggregated line; NaN for null.</param>
/// <param name="Min">The smallest value among the line's steps.</param>
/// <param name="Max">The largest value among the line's steps.</param>
internal readonly record struct MetricValue(int Id, string Name, double Value, double Min, double Max);

/// <summary>
/// Parses the lines of a metrics file without allocating. The properties describe the last line parsed. A line covers one step or round,
/// or <c>aggregated_steps</c> steps that end at <c>step</c>, with their extremes in the objects <c>min</c> and <c>max</c>. Not thread-safe.
/// </summary>
/// <param name="only">The names to report; null for all.</param>
internal sealed partial class MetricParser(IReadOnlyCollection<string>? only = null)
{
    // Further names are ignored, so that a foreign file cannot exhaust memory.
    private const int MaxNames = 50_000;

    private static readonly Column Ignored = new("", Role.Ignored, 0);

    private readonly Dictionary<string, Column> columns = [];
    private readonly SoughtField[]? sought = ChooseSought(only);

    // Lines mostly have the same names in the same order, so the previous line predicts each name.
    private readonly List<Column> order = [];
    private readonly List<MetricValue> values = [];
    private int position;
    private long? replacesFrom;

    private enum Role { Ignored, Metric, Axis, Steps, Min, Max, OwnLossIsFinite, ReplacesFrom }

    /// <summary>The line's last step, or its round.</summary>
    public long Step { get; private set; }

    /// <summary>The number of steps that the line covers, from 1.</summary>
    public int Steps { get; private set; }

    /// <summary>The line's first step.</summary>
    public long FirstStep => Step - Steps + 1;

    /// <summary>The name of the line's axis: <c>step</c> or <c>round</c>.</summary>
    public string Axis { get; private set; } = "step";

    /// <summary>False if the loss of this rank's own samples was NaN or infinite.</summary>
    public bool OwnLossIsFinite { get; private set; }

    /// <summary>The line's numeric and null fields, valid until the next line is parsed.</summary>
    public ReadOnlySpan<MetricValue> Values => CollectionsMarshal.AsSpan(values);

    /// <summary>The step from which this line replaces earlier lines. It precedes the line if a rollback began by skipping steps.</summary>
    internal long FirstReplacedStep => Math.Min(FirstStep, replacesFrom ?? long.MaxValue);

    /// <summary>Returns whether a name belongs to the line's structure, so that no metric can have it.</summary>
    public static bool IsReserved(string name) => RoleOf(name) != Role.Metric;

    /// <summary>Parses a line.</summary>
    /// <returns>False if it is incomplete, not JSON, or about neither a step nor a round.</returns>
    // A dashboard's first page waits for this, before tiered compilation would optimize it.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public bool Parse(ReadOnlySpan<byte> line)
    {
        replacesFrom = null;
        if (TrySearch(line)) return true;
        values.Clear();
        (position, Steps, OwnLossIsFinite) = (0, 1, true);
        bool hasAxis = false;
        var json = new Utf8JsonReader(line.StartsWith(Encoding.UTF8.Preamble) ? line[Encoding.UTF8.Preamble.Length..] : line);
        try
        {
            if (line.IsEmpty || !json.Read() || json.TokenType != JsonTokenType.StartObject) return false;
            while (json.Read() && json.TokenType == JsonTokenType.PropertyName)
            {
                Column column = NextColumn(ref json);
                json.Read();
                switch (column.Role, json.TokenType)
                {
                    case (Role.Metric, JsonTokenType.Number or JsonTokenType.Null):
                        double value = json.TokenType == JsonTokenType.Null ? double.NaN : json.GetDouble();
                        column.Index = values.Count;
                        values.Add(new MetricValue(column.Id, column.Name, value, value, value));
                        break;
                    case (Role.Axis, JsonTokenType.Number) when !hasAxis && json.TryGetInt64(out long step):
                        (hasAxis, Step, Axis) = (true, step, column.Name);
                        break;
                    case (Role.Steps, JsonTokenType.Number) when json.TryGetInt32(out int steps):
                        Steps = steps;
                        break;
                    case (Role.ReplacesFrom, JsonTokenType.Number) when json.TryGetInt64(out long replaced):
                        replacesFrom = replaced;
                        break;
                    case (Role.Min or Role.Max, JsonTokenType.StartObject):
                        ReadExtremes(ref json, column.Role);
                        break;
                    case (Role.OwnLossIsFinite, JsonTokenType.False):
                        OwnLossIsFinite = false;
                        break;
                    default:
                        json.Skip();
                        break;
                }
            }
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or FormatException)
        {
            // Half a line, a name that is not UTF-8, or a number out of range.
            return false;
        }

        Steps = (int)Math.Clamp(Steps, 1, Math.Max(1, Step));
        return hasAxis && Step >= 0;
    }

    /// <summary>Returns a field of the line; null if it is missing.</summary>
    internal MetricValue? Find(string name)
    {
        foreach (ref readonly MetricValue value in Values)
        {
            if (value.Name == name) return value;
        }

        return null;
    }

    /// <summary>Returns a field's value; null if it is missing, NaN or infinite.</summary>
    internal double? FindFinite(string name) => Find(name) is { } found && double.IsFinite(found.Value) ? found.Value : null;

    private static Role RoleOf(string name) => name switch
    {
        "step" or "round" => Role.Axis,
        "aggregated_steps" => Role.Steps,
        "replaces_from" => Role.ReplacesFrom,
        "min" => Role.Min,
        "max" => Role.Max,
        "own_loss_is_finite" => Role.OwnLossIsFinite,
        _ => Role.Metric,
    };

    private void ReadExtremes(ref Utf8JsonReader json, Role extreme)
    {
        while (json.Read() && json.TokenType == JsonTokenType.PropertyName)
        {
            Column column = NextColumn(ref json);
            json.Read();
            int at = column.Index;
            if (column.Role != Role.Metric || json.TokenType != JsonTokenType.Number || at >= values.Count || values[at].Id != column.Id)
            {
                json.Skip();
                continue;
            }

            values[at] = extreme == Role.Min ? values[at] with { Min = json.GetDouble() } : values[at] with { Max = json.GetDouble() };
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private Column NextColumn(ref Utf8JsonReader json)
    {
        int at = position++;
        if (at < order.Count && json.ValueTextEquals(order[at].Utf8Name)) return order[at];
        Column column = ColumnOf(json.GetString()!);
        if (ReferenceEquals(column, Ignored)) return column;
        if (at < order.Count) order[at] = column;
        else if (at == order.Count) order.Add(column);
        return column;
    }

    private Column ColumnOf(string name)
    {
        if (columns.TryGetValue(name, out Column? column)) return column;
        if (columns.Count == MaxNames) return Ignored;
        Role role = RoleOf(name);
        if (role == Role.Metric && only?.Contains(name) == false) role = Role.Ignored;
        return columns[name] = new Column(name, role, columns.Count);
    }

    private sealed record Column(string Name, Role Role, int Id)
    {
        public byte[] Utf8Name { get; } = Encoding.UTF8.GetBytes(Name);

        /// <summary>The position in <see cref="Values"/> at which this name was last seen.</summary>
        public int Index { get; set; }
    }
}
