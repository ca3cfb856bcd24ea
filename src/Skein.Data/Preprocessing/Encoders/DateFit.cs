using System.Globalization;
using Skein.Data.Migrations;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>
/// The statistics of a date column. A placeholder such as 9999-12-31 would compress all other dates into one point of the trend, so a
/// second pass measures the range without it.
/// </summary>
internal sealed class DateFit(ColumnProfile input, DataRuleSet rules) : EncoderFit(input)
{
    /// <summary>The gap of <see cref="NumberSketch.FindBulk"/> beyond which a date is a placeholder.</summary>
    public const double FarGap = 5;

    private const double Day = 86_400;

    private readonly NumberSketch sketch = new();
    private (double From, double To) window = (double.MinValue, double.MaxValue);
    private double start = double.PositiveInfinity, end = double.NegativeInfinity;
    private bool hasTimes;
    private DateFit? all;

    public override bool NeedsSecondPass => rules.IgnoresPlaceholderDates && sketch.FindBulk(FarGap) is not null;

    public override void Add(Column column, ReadOnlySpan<int> rows)
    {
        ReadOnlySpan<double> values = column.Numbers;
        foreach (int row in rows)
        {
            if (values[row] < window.From || values[row] > window.To) continue;
            sketch.Add((float)values[row]);
            if (double.IsNaN(values[row])) continue;
            start = Math.Min(start, values[row]);
            end = Math.Max(end, values[row]);
            hasTimes = hasTimes || Math.Round(values[row] / Day) * Day != values[row];
        }
    }

    public override void Write(BinaryWriter writer)
    {
        sketch.Write(writer);
        writer.Write(start);
        writer.Write(end);
        writer.Write(hasTimes);
    }

    public override void Merge(BinaryReader other)
    {
        sketch.Merge(other);
        start = Math.Min(start, other.ReadDouble());
        end = Math.Max(end, other.ReadDouble());
        hasTimes |= other.ReadBoolean();
    }

    public override void Follow(EncoderFit first)
    {
        all = (DateFit)first;
        (double low, double high, _) = all.sketch.FindBulk(FarGap)!.Value;
        // The sketch rounds, so the window ends within the gap.
        window = (low - (high - low), high + (high - low));
    }

    protected internal override ColumnSummary? Summarize(long rows, List<Notice> notices)
    {
        if (start > end || (start == end && sketch.Missing == 0)) return null;
        if (all is not null)
        {
            notices.Add(NoticeCode.OutOfRange, $"{Plural.Count(all.sketch.Count - sketch.Count, "date")} of '{Name}', such as "
                + $"{Format(all.end > end ? all.end : all.start)}, {Plural.Choose(all.sketch.Count - sketch.Count, "lies", "lie")} far "
                + $"from all others ({Format(start)} to {Format(end)}), and will count as the nearer end of that range");
        }

        return new(Name, ColumnType.DateTime)
        {
            Dates = (start, end),
            HasTime = hasTimes,
            HasMissing = sketch.Missing > 0,
            DayFirst = Profile.DayFirst,
        };
    }

    /// <summary>Returns the day of an instant in seconds since 1970.</summary>
    public static string Format(double seconds)
    {
        double day = Math.Floor(seconds / Day) + DateOnly.FromDateTime(DateTime.UnixEpoch).DayNumber;
        return DateOnly.FromDayNumber((int)Math.Clamp(day, 0, DateOnly.MaxValue.DayNumber)).ToString("O", CultureInfo.InvariantCulture);
    }
}
