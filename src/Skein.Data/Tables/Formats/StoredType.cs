using Apache.Arrow.Types;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// The exact type of a column in a typed format. A copied column travels as text, which loses nothing, and gets this type again when it is
/// written. Unlike Arrow's types, it can be compared and sent to other ranks.
/// </summary>
/// <param name="Id">The kind of type.</param>
/// <param name="Size">The precision of a decimal, or the number of bytes of a binary value.</param>
/// <param name="Scale">The scale of a decimal.</param>
/// <param name="Unit">The unit of a timestamp, time or duration.</param>
/// <param name="Zone">The time zone of a timestamp, or null.</param>
internal sealed record StoredType(ArrowTypeId Id, int Size = 0, int Scale = 0, TimeUnit Unit = TimeUnit.Microsecond, string? Zone = null)
{
    /// <summary>The precision of the largest decimal that most programs read.</summary>
    public const int UsualPrecision = 38;

    public static StoredType String { get; } = new(ArrowTypeId.String);

    /// <summary>Returns the type that holds the values of an Arrow type. Nested and other binary values become strings.</summary>
    public static StoredType Of(IArrowType type) => type switch
    {
        DictionaryType dictionary => Of(dictionary.ValueType),
        HalfFloatType => new(ArrowTypeId.Float),
        NumberType or BooleanType => new(type.TypeId),
        Decimal32Type number => OfDecimal(number.Precision, number.Scale),
        Decimal64Type number => OfDecimal(number.Precision, number.Scale),
        Decimal128Type number => OfDecimal(number.Precision, number.Scale),
        Decimal256Type number => OfDecimal(number.Precision, number.Scale),
        FixedSizeBinaryType bytes => new(ArrowTypeId.FixedSizedBinary, bytes.ByteWidth),
        DateType => new(ArrowTypeId.Date32),
        TimestampType time => new(type.TypeId, Unit: time.Unit, Zone: time.Timezone is [_, ..] ? time.Timezone : null),
        TimeType time => new(type.TypeId, Unit: time.Unit),
        DurationType duration => new(type.TypeId, Unit: duration.Unit),
        _ => String,
    };

    /// <summary>Returns a decimal type, or strings if Parquet has no such decimals.</summary>
    public static StoredType OfDecimal(int precision, int scale)
    {
        if (scale < 0 || scale > precision || precision is < 1 or > 2 * UsualPrecision) return String;
        return new(precision <= UsualPrecision ? ArrowTypeId.Decimal128 : ArrowTypeId.Decimal256, precision, scale);
    }

    public bool IsDecimal() => Id is ArrowTypeId.Decimal128 or ArrowTypeId.Decimal256;

    public bool IsTime() => Id is ArrowTypeId.Time32 or ArrowTypeId.Time64 or ArrowTypeId.Duration;

    public IArrowType ToArrow() => Id switch
    {
        ArrowTypeId.Boolean => BooleanType.Default,
        ArrowTypeId.Int8 => Int8Type.Default,
        ArrowTypeId.Int16 => Int16Type.Default,
        ArrowTypeId.Int32 => Int32Type.Default,
        ArrowTypeId.Int64 => Int64Type.Default,
        ArrowTypeId.UInt8 => UInt8Type.Default,
        ArrowTypeId.UInt16 => UInt16Type.Default,
        ArrowTypeId.UInt32 => UInt32Type.Default,
        ArrowTypeId.UInt64 => UInt64Type.Default,
        ArrowTypeId.Float => FloatType.Default,
        ArrowTypeId.Double => DoubleType.Default,
        ArrowTypeId.Decimal128 => new Decimal128Type(Size, Scale),
        ArrowTypeId.Decimal256 => new Decimal256Type(Size, Scale),
        ArrowTypeId.FixedSizedBinary => new FixedSizeBinaryType(Size),
        ArrowTypeId.Date32 => Date32Type.Default,
        ArrowTypeId.Timestamp => new TimestampType(Unit, Zone),
        ArrowTypeId.Time32 => new Time32Type(Unit),
        ArrowTypeId.Time64 => new Time64Type(Unit),
        ArrowTypeId.Duration => DurationType.FromTimeUnit(Unit),
        _ => StringType.Default,
    };
}
