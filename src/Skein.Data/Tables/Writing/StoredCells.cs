using System.Buffers.Binary;
using System.Globalization;
using System.Numerics;
using System.Text.Json;
using Apache.Arrow;
using Apache.Arrow.Types;

namespace Skein.Data.Tables.Writing;

/// <summary>Writes text cells as the values of their <see cref="StoredType"/>.</summary>
internal static class StoredCells
{
    private const double DaySeconds = 86_400;

    public static IArrowArray ToArrow(StoredType type, Column column)
    {
        var arrow = (FixedWidthType)type.ToArrow();
        int width = arrow.BitWidth / 8;
        var present = new ArrowBuffer.BitmapBuilder(column.Length);
        var values = new byte[type.Id == ArrowTypeId.Boolean ? (column.Length + 7) / 8 : column.Length * width];
        for (int row = 0; row < column.Length; row++)
        {
            present.Append(!column.IsMissing(row));
            if (column.Format(row) is not { } text) continue;
            if (type.Id == ArrowTypeId.Boolean) BitUtility.SetBit(values, row, IsTrue(text));
            else Encode(type, text, values.AsSpan(row * width, width));
        }

        return ArrowArrayFactory.BuildArray(new(arrow, column.Length, present.UnsetBitCount, 0, [present.Build(), new(values)]));
    }

    /// <summary>Returns whether texts from another source would be written as a type and read back unchanged.</summary>
    public static bool Holds(StoredType type, string[] texts)
    {
        if (type == StoredType.String) return true;
        try
        {
            using IArrowArray written = ToArrow(type, Column.FromTexts("", texts));
            Column read = ArrowColumns.ToColumn("", written);
            return texts.Index().All(text => text.Item == (read.Digits?[text.Index] ?? read.Format(text.Index)));
        }
        catch (Exception error) when (error is InvalidDataException or FormatException or OverflowException or ArgumentException)
        {
            return false;
        }
    }

    /// <summary>Writes a number with all its digits, and a date or a time of day in ISO 8601.</summary>
    public static void WriteJson(Utf8JsonWriter json, StoredType type, string text)
    {
        switch (type.Id)
        {
            case ArrowTypeId.Boolean:
                json.WriteBooleanValue(IsTrue(text));
                break;
            case ArrowTypeId.Timestamp:
                string time = ExactTimes.Format(type, ExactTimes.Parse(type, text)) ?? throw Misfit(text, "is outside the calendar");
                json.WriteStringValue(time + (time.Contains('T') ? "" : "T00:00:00") + (type.Zone is null ? "" : "Z"));
                break;
            case ArrowTypeId.Time32 or ArrowTypeId.Time64:
                json.WriteStringValue(ExactTimes.Format(type, ExactTimes.Parse(type, text)));
                break;
            case ArrowTypeId.Date32 or ArrowTypeId.FixedSizedBinary:
            case ArrowTypeId.Float or ArrowTypeId.Double when !double.IsFinite(NumberOf(text)):
                json.WriteStringValue(text);
                break;
            case ArrowTypeId.Float:
                json.WriteNumberValue((float)NumberOf(text));
                break;
            default:
                json.WriteRawValue(text);
                break;
        }
    }

    private static void Encode(StoredType type, string text, Span<byte> value)
    {
        if (type.Id == ArrowTypeId.Float) BinaryPrimitives.WriteSingleLittleEndian(value, (float)NumberOf(text));
        else if (type.Id == ArrowTypeId.Double) BinaryPrimitives.WriteDoubleLittleEndian(value, NumberOf(text));
        else if (type.Id == ArrowTypeId.FixedSizedBinary) Convert.FromHexString(text).CopyTo(value);
        else
        {
            BigInteger integer = IntegerOf(type, text);
            value.Fill(integer.Sign < 0 ? byte.MaxValue : byte.MinValue);
            bool hasTooManyDigits = type.IsDecimal() && BigInteger.Abs(integer) >= BigInteger.Pow(10, type.Size);
            if (!hasTooManyDigits && integer.TryWriteBytes(value, out _, isUnsigned: integer.Sign >= 0)) return;
            throw Misfit(text, $"does not fit the declared type of its column, {type.ToArrow().Name}");
        }
    }

    private static BigInteger IntegerOf(StoredType type, string text) => type.Id switch
    {
        ArrowTypeId.Date32 => (long)Math.Floor(SecondsOf(text) / DaySeconds),
        ArrowTypeId.Timestamp or ArrowTypeId.Time32 or ArrowTypeId.Time64 or ArrowTypeId.Duration => ExactTimes.Parse(type, text),
        _ when type.Scale == 0 && long.TryParse(text, CultureInfo.InvariantCulture, out long whole) => whole,
        _ => DecimalText.Parse(text, type.Scale),
    };

    private static bool IsTrue(string text) => CellText.ParseBoolean(text) == true;

    private static double NumberOf(string text) =>
        CellConverter.ReadSeconds(text, parser: null, out double value) is { } problem ? throw Misfit(text, problem) : value;

    private static double SecondsOf(string text) =>
        CellConverter.ReadDate(text, 0, static _ => null, out double seconds) is { } problem ? throw Misfit(text, problem) : seconds;

    private static InvalidDataException Misfit(string text, string problem) => new($"the copied value {CellText.Quote(text)} {problem}");
}
