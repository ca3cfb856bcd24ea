using System.Text.RegularExpressions;

namespace Skein.Data.Preprocessing;

/// <summary>A column that may be a time or a repeated identifier.</summary>
/// <param name="Profile">The column.</param>
/// <param name="IsIgnored">Whether the user has left it out, as one does with an identifier.</param>
/// <param name="Repeats">Whether its values repeat, and could name something.</param>
internal sealed partial record SplitSuspect(ColumnProfile Profile, bool IsIgnored, bool Repeats)
{
    public const int FewestGroups = 8;

    private const int SeveralValues = 20, ManyValues = 30, VeryManyValues = 100;

    // Shares of the target's variance. The less a column looks like an identifier, the more it must explain.
    private const double Weak = 0.05, Clear = 0.2, Strong = 0.5;

    // Periods are numbered like 202403, and the hash of any other text is far larger.
    private const double LastPeriod = 999_999;

    // Months, days, hours, minutes and seconds written as 20240131…, then Unix seconds and milliseconds from 1990 to 2039.
    private static readonly (double First, double Last)[] TimeRanges =
    [
        (1950e2, 2050e2), (1950e4, 2050e4), (1950e6, 2050e6), (1950e8, 2050e8), (1950e10, 2050e10), (6.3e8, 2.2e9), (6.3e11, 2.2e12),
    ];

    public bool IsNumber => Profile.Min is not null;

    public ColumnSpec Spec => IsNumber ? new(Profile.Name, ColumnKind.Number) : Profile.ToSpec();

    /// <summary>Whether the column is worth sampling.</summary>
    public bool IsPlausible => Profile.Distinct >= FewestGroups && (Repeats || LooksLikeTime) && !BirthName().IsMatch(Profile.Name);

    /// <summary>Whether it has dates, or numbers that may be times.</summary>
    public bool LooksLikeTime => Profile.Type == ColumnType.DateTime
        || Array.Exists(TimeRanges, range => Profile.Min >= range.First && Profile.Max < range.Last)
        || (MayCountTime && TimeName().IsMatch(Profile.Name));

    // A number with fewer values is a day of the month or a week of the year.
    private bool MayCountTime => IsNumber && Profile.Distinct > 2 * ManyValues;

    public static SplitSuspect From(ColumnProfile column, long rows, bool isIgnored)
    {
        bool isName = column.Type is ColumnType.Category or ColumnType.Identifier or ColumnType.Text;
        if (column is { Type: ColumnType.Number, IsInteger: true, Min: { } first, Max: { } last })
        {
            isName = isIgnored || IntegerKeyStage.IsNumbering(first, last, column.Distinct);
        }

        return new(column, isIgnored, isName && column.Distinct <= 0.95 * (rows - column.Missing));
    }

    public static double ReadKey(Column column, int row)
    {
        bool mayBePeriod = column.Kind == ColumnKind.Text && column.Texts[row] is ['1' or '2', '9' or '0', _, _, < '0' or > '9', ..];
        double? period = mayBePeriod ? CellKeys.ParsePeriod(column.Texts[row]) : null;
        return period ?? CellKeys.ReadKey(column, row);
    }

    /// <summary>Returns whether the column may be a time, given its sampled keys in the order of the rows.</summary>
    public bool MayBeTime(double[] keys)
    {
        if (LooksLikeTime) return true;
        if (!IsNumber) return Array.TrueForAll(keys, static key => key <= LastPeriod);
        return MayCountTime && keys.SequenceEqual(keys.Order());
    }

    /// <summary>Returns the share of the target's variance from which its values count as groups; null if they never do.</summary>
    /// <param name="keys">The sampled keys, in the order of the rows.</param>
    public double? FindLeastShare(double[] keys)
    {
        if (!Repeats || (!IsNumber && MayBeTime(keys))) return null;
        bool isLeftOut = IsIgnored || Profile.Type == ColumnType.Identifier;
        if (Profile.Distinct >= VeryManyValues) return isLeftOut ? Weak : Clear;
        if (isLeftOut && Profile.Distinct >= SeveralValues) return Clear;

        // A few subjects differ from a few kinds in that each one's rows are stored together.
        int changes = keys.Zip(keys.Skip(1)).Count(static pair => pair.First != pair.Second);
        return Profile.Distinct >= ManyValues || changes < Profile.Distinct ? Strong : null;
    }

    // No values tell elapsed time in shuffled rows from any other quantity, or a date of birth from that of an event.
    [GeneratedRegex(
        @"(?i)^((unix|epoch|event|year)[\W_]?)?(time|date|minute|hour|day|week|month|quarter|period|step|tick|epoch)"
        + @"([\W_]?(s|ms|id|index))?$|([\W_](ts|date)|ed[\W_]?at|timestamp|datetime)([\W_]?(s|ms))?$")]
    private static partial Regex TimeName();

    [GeneratedRegex(@"(?i)birth|born|(^|[\W_])dob$")]
    private static partial Regex BirthName();
}
