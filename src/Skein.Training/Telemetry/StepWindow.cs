using System.Text.Json;

namespace Skein.Training.Telemetry;

/// <summary>How a field of a metrics line is formatted and aggregated.</summary>
internal enum FieldKind
{
    Double,
    Single,
    Seconds,
    Count,

    /// <summary>A double that an evaluation measured.</summary>
    Evaluation,

    /// <summary>A count of which the last value is kept, such as the epoch.</summary>
    LastCount,

    /// <summary>A time of which the last value is kept.</summary>
    LastSeconds,
}

/// <summary>
/// The consecutive steps that the next line of a metrics file will cover. For several steps the line has each field's mean and extremes;
/// the mean is null if any value was NaN or infinite. Not thread-safe.
/// </summary>
internal sealed class StepWindow
{
    // A program that invents a metric name in every step must not defeat the aggregation.
    private const int MaxFields = 1024;

    private readonly Dictionary<string, Field> known = [];
    private readonly List<Field> fields = [];

    /// <summary>The last step.</summary>
    public long Step { get; private set; }

    /// <summary>The number of steps; 0 if the window is empty.</summary>
    public int Steps { get; private set; }

    public bool OwnLossIsFinite { get; private set; } = true;

    public IReadOnlyList<Field> Fields => fields;

    /// <summary>Starts a step, whose fields follow.</summary>
    public void AddStep(long step, bool ownLossIsFinite) =>
        (Step, Steps, OwnLossIsFinite) = (step, Steps + 1, OwnLossIsFinite && ownLossIsFinite);

    public void Add(string name, TimeSpan time) => Add(name, time.TotalSeconds, FieldKind.Seconds);

    public void Add(string name, double value, FieldKind kind = FieldKind.Double, double weight = 1)
    {
        if (!known.TryGetValue(name, out Field? field) || field.IsEmpty)
        {
            if (fields.Count == MaxFields) return;
            fields.Add(field ??= known[name] = new Field(name, kind));
        }

        field.Add(value, weight);
    }

    /// <summary>Appends the window as one line.</summary>
    public void Format(NumberLines lines)
    {
        lines.Add("step"u8, Step);
        if (Steps > 1) lines.Add("aggregated_steps"u8, Steps);
        foreach (Field field in fields) field.Format(lines, field.Value, isMean: field.HasRange);
        if (!OwnLossIsFinite) lines.Add("own_loss_is_finite"u8, "false"u8);
        if (Steps > 1)
        {
            FormatExtremes(lines, "min"u8, static field => field.Min);
            FormatExtremes(lines, "max"u8, static field => field.Max);
        }

        lines.End();
    }

    public void Clear()
    {
        foreach (Field field in fields) field.Clear();
        fields.Clear();
        if (known.Count > 2 * MaxFields) known.Clear();
        (Steps, OwnLossIsFinite) = (0, true);
    }

    private void FormatExtremes(NumberLines lines, ReadOnlySpan<byte> name, Func<Field, double> extreme)
    {
        lines.BeginObject(name);
        foreach (Field field in fields)
        {
            if (field.HasRange) field.Format(lines, extreme(field), isMean: false);
        }

        lines.EndObject();
    }

    /// <summary>The values of one field in the window.</summary>
    internal sealed class Field(string name, FieldKind kind)
    {
        private readonly JsonEncodedText encoded = JsonEncodedText.Encode(name);
        private double sum;
        private double weights;
        private double last;
        private bool hasNonFinite;

        public string Name => name;

        public FieldKind Kind => kind;

        public bool IsEmpty { get; private set; } = true;

        /// <summary>The smallest finite value.</summary>
        public double Min { get; private set; } = double.PositiveInfinity;

        /// <summary>The largest finite value.</summary>
        public double Max { get; private set; } = double.NegativeInfinity;

        /// <summary>Whether the extremes say more than <see cref="Value"/> does.</summary>
        public bool HasRange => kind < FieldKind.LastCount && (Min < Max || (hasNonFinite && Min == Max));

        public double Value => hasNonFinite ? double.NaN : HasRange ? sum / weights : last;

        public void Add(double value, double weight)
        {
            (last, IsEmpty) = (value, false);
            if (!double.IsFinite(value)) hasNonFinite = true;
            else (sum, weights, Min, Max) = (sum + (weight * value), weights + weight, Math.Min(Min, value), Math.Max(Max, value));
        }

        public void Clear() =>
            (sum, weights, Min, Max, hasNonFinite, IsEmpty) = (0, 0, double.PositiveInfinity, double.NegativeInfinity, false, true);

        public void Format(NumberLines lines, double value, bool isMean)
        {
            ReadOnlySpan<byte> key = encoded.EncodedUtf8Bytes;
            if (!double.IsFinite(value) || (kind is FieldKind.Double or FieldKind.Evaluation && !isMean)) lines.Add(key, value);
            else if (kind == FieldKind.Single) lines.Add(key, (float)value);
            else if (kind is FieldKind.Seconds or FieldKind.LastSeconds) lines.Add(key, Ticks(value));
            else if (!isMean) lines.Add(key, (long)value);
            // A float has enough digits for a mean, and makes the line shorter.
            else if (float.IsNormal((float)value)) lines.Add(key, (float)value);
            else lines.Add(key, value);
        }

        private static TimeSpan Ticks(double seconds) => new((long)Math.Round(seconds * TimeSpan.TicksPerSecond));
    }
}
