using System.Globalization;
using System.Numerics;
using System.Runtime.CompilerServices;
using Apache.Arrow.Types;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Records;

/// <summary>A cell is valid, but the type of its member cannot hold it.</summary>
internal sealed class MisfitException(string message) : Exception(message);

/// <summary>One column of a batch, as the values of a record's member. Valid until the next batch is read. Not thread-safe.</summary>
/// <param name="column">The converted cells.</param>
/// <param name="stored">The stored cells, which have the offsets and digits that a float64 lacks.</param>
/// <param name="storedRows">Each row's index among the stored cells; null if no row was skipped.</param>
/// <param name="rounding">The accepted changes of a value.</param>
internal sealed partial class MemberCells(Column column, Cells stored, int[]? storedRows, ValueLoss rounding)
{
    private const double LargestExact = 1e15, LargestDecimal = 7.9e28, SmallestDecimal = 1e-28;

    private readonly double[] numbers = column.Values as double[] ?? [];
    private readonly string?[] texts = column.Kind == ColumnKind.Text ? column.As<string?>() : [];
    private Dictionary<string, object?>? parsed;

    /// <summary>Returns the kind of column that a type is read from, and the method that reads it; null if there is none.</summary>
    public static (ColumnKind Kind, string Method, Type[] Generic)? FindReader(Type type)
    {
        Type plain = Nullable.GetUnderlyingType(type) ?? type;
        if (plain == typeof(string)) return (ColumnKind.Text, nameof(ReadText), []);
        if (plain.IsEnum || plain == typeof(Guid) || plain == typeof(char)) return (ColumnKind.Text, nameof(Parse), [type]);
        if (plain == typeof(bool)) return (ColumnKind.Boolean, nameof(ReadBoolean), []);
        if (plain == typeof(double)) return (ColumnKind.Number, nameof(ReadNumber), []);
        if (plain == typeof(float) || plain == typeof(Half)) return (ColumnKind.Number, nameof(ReadFloat), [plain]);
        if (plain == typeof(decimal)) return (ColumnKind.Number, nameof(ReadDecimal), []);
        if (plain == typeof(DateTimeOffset)) return (ColumnKind.DateTime, nameof(ReadInstant), []);
        if (plain == typeof(DateTime)) return (ColumnKind.DateTime, nameof(ReadDateTime), []);
        if (plain == typeof(DateOnly)) return (ColumnKind.DateTime, nameof(ReadDate), []);
        if (plain == typeof(TimeSpan)) return (ColumnKind.Number, nameof(ReadDuration), []);
        if (plain == typeof(TimeOnly)) return (ColumnKind.Number, nameof(ReadTime), []);
        return RecordValues.KindOf(plain) switch
        {
            ValueKind.Number when plain.IsPrimitive => (ColumnKind.Number, nameof(ReadInteger), [plain]),
            ValueKind.Number => (ColumnKind.Text, nameof(Parse), [type]),
            ValueKind.Vector => FindListReader(plain),
            _ => null,
        };
    }

    public bool IsMissing(int row) => double.IsNaN(ReadNumber(row));

    /// <summary>Like <see cref="IsMissing"/>, but false for a stored NaN that must stay exact.</summary>
    public bool IsNull(int row)
    {
        if (!IsMissing(row)) return false;
        bool isNaN = FindSource(row) is { IsNull: false, Data.DataType: FloatingPointType };
        return !isNaN || Accepts(ValueLoss.NaN);
    }

    public double ReadNumber(int row) => numbers[row];

    public T ReadFloat<T>(int row) where T : INumberBase<T> => Narrow<T>(row, numbers[row]);

    public string? ReadText(int row)
    {
        if (texts[row] is { } text) return text;
        bool isEmpty = stored.Typed is null && !FindSource(row).IsNull;
        return isEmpty && !Accepts(ValueLoss.EmptyString) ? "" : null;
    }

    public bool ReadBoolean(int row) => Require<bool>(row) != 0;

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public T ReadInteger<T>(int row) where T : IBinaryInteger<T>
    {
        double number = numbers[row];
        T value = T.CreateSaturating(double.ConvertToIntegerNative<long>(number));
        return Math.Abs(number) < LargestExact && long.CreateTruncating(value) == number ? value : ReadLongInteger<T>(row);
    }

    public decimal ReadDecimal(int row) => ReadExactly<decimal>(row);

    public DateTimeOffset ReadInstant(int row) =>
        new DateTimeOffset(ReadTicks<DateTimeOffset>(row), TimeSpan.Zero).ToOffset(TimeSpan.FromMinutes(FindOffset(row) ?? 0));

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public DateTime ReadDateTime(int row)
    {
        bool hasOffset = stored.Typed is null ? FindOffset(row) is not null : stored.Zone is not null;
        return new(ReadTicks<DateTime>(row), hasOffset ? DateTimeKind.Utc : DateTimeKind.Unspecified);
    }

    public DateOnly ReadDate(int row) => DateOnly.FromDateTime(new DateTime(ReadTicks<DateOnly>(row)).AddMinutes(FindOffset(row) ?? 0));

    public TimeSpan ReadDuration(int row)
    {
        Int128 ticks = Math.Abs(ReadNumber(row)) < LargestExact ? CountTicks<TimeSpan>(row) : throw Misfit(row, typeof(TimeSpan));
        return ticks == (long)ticks ? new((long)ticks) : throw Misfit(row, typeof(TimeSpan));
    }

    public TimeOnly ReadTime(int row) =>
        ReadNumber(row) is >= 0 and < TimeSpan.SecondsPerDay
            ? new(Math.Min(ReadDuration(row).Ticks, TimeOnly.MaxValue.Ticks))
            : throw Misfit(row, typeof(TimeOnly));

    /// <summary>Converts text, each distinct one once. A word such as None is missing unless an enum has it.</summary>
    public T Parse<T>(int row)
    {
        string? text = texts[row] ?? stored.MissingWordAt(FindStored(row));
        object? value = null;
        parsed ??= [];
        if (text is not null && !parsed.TryGetValue(text, out value))
        {
            _ = RecordValues.TryConvert(text, typeof(T), out value);
            parsed[text] = value;
        }

        bool fits = value is not null || (default(T) is null && column.IsMissing(row));
        return fits ? (T)value! : throw Misfit(row, typeof(T));
    }

    private bool Accepts(ValueLoss loss) => rounding.HasFlag(loss);

    private int FindStored(int row) => storedRows?[row] ?? row;

    private ArrowRun FindSource(int row) => stored.Source?[FindStored(row)] ?? new(null, 0);

    private int? FindOffset(int row) => stored.OffsetOf(FindStored(row));

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private double Require<T>(int row) => IsMissing(row) ? throw Misfit(row, typeof(T)) : ReadNumber(row);

    private T Narrow<T>(int row, double number) where T : INumberBase<T>
    {
        T value = T.CreateTruncating(number);
        return T.IsInfinity(value) && double.IsFinite(number) ? throw Misfit(row, typeof(T)) : value;
    }

    private T ReadLongInteger<T>(int row) where T : IBinaryInteger<T>
    {
        decimal exact = ReadExactly<T>(row);
        T value = T.CreateSaturating(exact);
        return decimal.CreateTruncating(value) == exact ? value : throw Misfit(row, typeof(T));
    }

    private decimal ReadExactly<T>(int row)
    {
        double number = Require<T>(row);
        if (Math.Abs(number) > LargestDecimal) throw Misfit(row, typeof(T));
        if (Math.Abs(number) is > 0 and < SmallestDecimal)
        {
            return typeof(T) == typeof(decimal) && Accepts(ValueLoss.DecimalPlaces) ? 0 : throw Misfit(row, typeof(T));
        }

        if (stored.Typed?.Kind == ColumnKind.WholeNumber) return stored.Typed.Integers[FindStored(row)]!.Value;
        if (stored.Typed is not null && Math.Abs(number) < LargestExact) return ToDecimal(number);
        ReadOnlySpan<char> text = stored.TextOf(FindStored(row));
        return text.Length <= DecimalText.DoubleDigits || number == 0 ? ToDecimal(number) : RestoreDigits(text, number);
    }

    // A cast keeps the binary fraction, and so turns 19.99 into 19.989999999999998436805981328.
    private static decimal ToDecimal(double number)
    {
        Span<char> digits = stackalloc char[32];
        number.TryFormat(digits, out int length, "G15", CultureInfo.InvariantCulture);
        return decimal.Parse(digits[..length], NumberStyles.Float, CultureInfo.InvariantCulture);
    }

    // The float64 has settled the sign and the place of the decimal mark, in any notation.
    private static decimal RestoreDigits(ReadOnlySpan<char> text, double number)
    {
        CultureInfo invariant = CultureInfo.InvariantCulture;
        if (decimal.TryParse(text, NumberStyles.Float, invariant, out decimal exact) && IsClose(exact)) return exact;
        string digits = string.Concat(text.ToString().Where(char.IsAsciiDigit));
        double exponent = Math.Round(Math.Log10(Math.Abs(number) / double.Parse($"0{digits}", invariant)));
        string plain = string.Create(invariant, $"{(number < 0 ? '-' : '+')}{digits}e{exponent}");
        return decimal.TryParse(plain, NumberStyles.Float, invariant, out exact) && IsClose(exact) ? exact : ToDecimal(number);

        bool IsClose(decimal value) => Math.Abs(((double)value / number) - 1) < 1 / LargestExact;
    }

    private MisfitException Misfit(int row, Type type)
    {
        string name = RecordMember.Describe(type);
        string problem = column.IsMissing(row)
            ? $"the value is missing; declare the member as {name}?"
            : $"{name} cannot hold {CellText.Quote(stored.TextOf(FindStored(row)))}; change the member's type";
        return new($"column '{column.Name}': {problem}");
    }
}
