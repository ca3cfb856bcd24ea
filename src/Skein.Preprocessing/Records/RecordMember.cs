using System.ComponentModel.DataAnnotations.Schema;
using System.Diagnostics.CodeAnalysis;
using System.Numerics;
using System.Reflection;
using Skein.Preprocessing.Csv;

namespace Skein.Preprocessing.Records;

/// <summary>The rules that the members of records and of results share.</summary>
internal static class RecordMember
{
    public const string AnonymousType = "the anonymous type";

    /// <summary>The members of a record that trimming must keep.</summary>
    public const DynamicallyAccessedMemberTypes Kinds =
        DynamicallyAccessedMemberTypes.PublicProperties | DynamicallyAccessedMemberTypes.PublicFields;

    /// <summary>The members of a result that trimming must keep.</summary>
    public const DynamicallyAccessedMemberTypes ResultKinds = Kinds | DynamicallyAccessedMemberTypes.PublicConstructors;

    /// <summary>Returns the public properties and then the fields that are columns, as declared, those of base types first.</summary>
    public static MemberInfo[] Of([DynamicallyAccessedMembers(Kinds)] Type type)
    {
        const BindingFlags flags = BindingFlags.Public | BindingFlags.Instance;
        IEnumerable<MemberInfo> all = type.GetProperties(flags).Concat(type.IsInterface ? Inherited(type) : [])
            .Where(static property => property.GetMethod is { IsPublic: true, IsStatic: false } getter && getter.GetParameters() is []);
        return
        [
            .. all.Concat(type.GetFields(flags)).DistinctBy(static member => member.Name)
                .Where(static member => !Attribute.IsDefined(member, typeof(NotMappedAttribute)))
                .OrderBy(static member => DepthOf(member.DeclaringType)),
        ];

        static int DepthOf(Type? type) => type is null ? 0 : 1 + DepthOf(type.BaseType);
    }

    /// <summary>Returns a member's column.</summary>
    public static string ColumnOf(MemberInfo member) => member.GetCustomAttribute<ColumnAttribute>()?.Name ?? member.Name;

    /// <summary>Returns the type of a property or field.</summary>
    public static Type TypeOf(MemberInfo member) => (member as PropertyInfo)?.PropertyType ?? ((FieldInfo)member).FieldType;

    /// <summary>Sets a property or field of an object or a boxed struct.</summary>
    public static void Set(MemberInfo member, object? record, object? value)
    {
        if (member is FieldInfo field) field.SetValue(record, value);
        else ((PropertyInfo)member).SetValue(record, value, BindingFlags.DoNotWrapExceptions, binder: null, index: null, culture: null);
    }

    /// <summary>Returns a type's name for messages.</summary>
    public static string Describe(Type type) =>
        Nullable.GetUnderlyingType(type) is { } plain ? $"{Describe(plain)}?"
        : type.Name.Contains("AnonymousType", StringComparison.Ordinal) ? AnonymousType
        : type.IsGenericType ? $"{type.Name.Split('`')[0]}<{string.Join(", ", type.GenericTypeArguments.Select(Describe))}>"
        : type.Name;

    [UnconditionalSuppressMessage("Trimming", "IL2070", Justification = "A trimmed member is reported as a column without a member.")]
    private static IEnumerable<PropertyInfo> Inherited(Type type) =>
        type.GetInterfaces().SelectMany(static parent => parent.GetProperties());
}

/// <summary>
/// Reads one column from records. Properties of the common types are read without allocation; fields, nullable enums and lists are boxed.
/// It generates no code, so it works with Native AOT. Thread-safe.
/// </summary>
internal abstract class RecordMember<T>
{
    private readonly MemberInfo info;

    private RecordMember(MemberInfo member)
    {
        (info, Name, Type) = (member, RecordMember.ColumnOf(member), RecordMember.TypeOf(member));
        (Kind, PlainType) = (RecordValues.KindOf(Type), Nullable.GetUnderlyingType(Type) ?? Type);
    }

    private delegate TValue StructGetter<out TValue>(ref T row);

    /// <summary>The column's name.</summary>
    public string Name { get; }

    /// <summary>The member's declared type.</summary>
    public Type Type { get; }

    /// <summary>The type of its values that are not null.</summary>
    public Type PlainType { get; }

    public ValueKind Kind { get; }

    /// <summary>Creates the reader of a property or field of <typeparamref name="T"/>, or of a type that derives from it.</summary>
    public static RecordMember<T> Of(MemberInfo member)
    {
        Type type = RecordMember.TypeOf(member), plain = Nullable.GetUnderlyingType(type) ?? type;
        if (type.IsEnum) return OfEnum(member, type);
        if (plain == typeof(bool))
        {
            Func<T, bool?> get = NullableGetter<bool>(member);
            return new Spelled(
                member, row => get(row) switch { true => "true", false => "false", null => null },
                row => get(row) switch { true => 1, false => 0, null => double.NaN });
        }

        return plain == typeof(string) ? new Spelled(member, Getter<string?>(member))
            : plain == typeof(double) ? OfNumber<double>(member)
            : plain == typeof(float) ? OfNumber<float>(member)
            : plain == typeof(decimal) ? OfNumber<decimal>(member)
            : plain == typeof(int) ? OfNumber<int>(member)
            : plain == typeof(long) ? OfNumber<long>(member)
            : plain == typeof(short) ? OfNumber<short>(member)
            : plain == typeof(byte) ? OfNumber<byte>(member)
            : plain == typeof(TimeSpan) ? OfSeconds<TimeSpan>(member, static duration => duration.TotalSeconds)
            : plain == typeof(TimeOnly) ? OfSeconds<TimeOnly>(member, static time => time.ToTimeSpan().TotalSeconds)
            : plain == typeof(DateTimeOffset) ? OfDate<DateTimeOffset>(member, static time => (time, true))
            : plain == typeof(DateOnly) ? OfDate<DateOnly>(member, static day => (new(day, TimeOnly.MinValue, TimeSpan.Zero), false))
            : plain == typeof(DateTime) ? OfDate<DateTime>(member, MomentOf)
            : plain == typeof(Guid) ? new Formatted<Guid>(member, NullableGetter<Guid>(member), static _ => 0)
            : OfAny(member);
    }

    /// <summary>
    /// Returns a number, a boolean as 1 or 0, or a date as seconds since 1970 (UTC unless it has an offset); NaN if it is null. Call it
    /// only for those kinds.
    /// </summary>
    public abstract double Number(T row);

    /// <summary>Returns the value itself, boxed.</summary>
    public object? Value(T row) => Read(info, row);

    /// <summary>Returns a date's offset from UTC in minutes; null if it has none.</summary>
    public virtual int? Offset(T row) => null;

    /// <summary>Returns the cell that a CSV file would have; null if the value is missing.</summary>
    public abstract string? Text(T row);

    /// <summary>Returns the cell, which is empty if the value is missing.</summary>
    /// <param name="row">The record.</param>
    /// <param name="buffer">At least <see cref="RecordValues.BufferLength"/> characters, which the result may refer to.</param>
    public virtual ReadOnlySpan<char> Text(T row, Span<char> buffer) => Text(row);

    private static (DateTimeOffset Time, bool HasOffset) MomentOf(DateTime time) =>
        (time.Kind == DateTimeKind.Local ? new(time) : new(time.Ticks, TimeSpan.Zero), time.Kind != DateTimeKind.Unspecified);

    private static Formatted<TValue> OfNumber<TValue>(MemberInfo member) where TValue : struct, INumberBase<TValue> =>
        new(member, NullableGetter<TValue>(member), static value => double.CreateTruncating(value));

    private static Formatted<double> OfSeconds<TValue>(MemberInfo member, Func<TValue, double> secondsOf) where TValue : struct
    {
        Func<T, TValue?> get = NullableGetter<TValue>(member);
        return new(member, row => get(row) is { } value ? secondsOf(value) : null, static seconds => seconds);
    }

    private static Formatted<TValue> OfDate<TValue>(MemberInfo member, Func<TValue, (DateTimeOffset Time, bool HasOffset)> momentOf)
        where TValue : struct, ISpanFormattable => new(
            member, NullableGetter<TValue>(member), value => DateText.Seconds(momentOf(value).Time),
            value => momentOf(value) is (var time, true) ? time.TotalOffsetMinutes : null);

    // A delegate can return an enum as its underlying type.
    private static Spelled OfEnum(MemberInfo member, Type type)
    {
        if (Enum.GetUnderlyingType(type) != typeof(int)) return OfAny(member);
        Dictionary<int, string> names = ((int[])Enum.GetValuesAsUnderlyingType(type)).Distinct()
            .ToDictionary(static value => value, value => Enum.GetName(type, value)!);
        Func<T, int> get = Getter<int>(member);
        return new(member, row => get(row) is var value && names.TryGetValue(value, out string? name)
            ? name
            : $"{Enum.ToObject(type, value)}");
    }

    private static Spelled OfAny(MemberInfo member) => new(member, row => RecordValues.TextOf(Read(member, row)));

    private static Func<T, TValue?> NullableGetter<TValue>(MemberInfo member) where TValue : struct
    {
        if (RecordMember.TypeOf(member) != typeof(TValue)) return Getter<TValue?>(member);
        Func<T, TValue> get = Getter<TValue>(member);
        return row => get(row);
    }

    private static Func<T, TValue> Getter<TValue>(MemberInfo member)
    {
        Type type = typeof(T).IsValueType ? typeof(StructGetter<TValue>) : typeof(Func<T, TValue>);
        Delegate? direct = member is PropertyInfo { GetMethod: { } getter } && getter.DeclaringType!.IsAssignableFrom(typeof(T))
            ? Delegate.CreateDelegate(type, getter, throwOnBindFailure: false)
            : null;
        return direct switch
        {
            Func<T, TValue> get => get,
            StructGetter<TValue> get => row => get(ref row),
            _ => row => (TValue)Read(member, row)!,
        };
    }

    private static object? Read(MemberInfo member, T row) => member is PropertyInfo property
        ? property.GetValue(row, BindingFlags.DoNotWrapExceptions, binder: null, index: null, culture: null)
        : ((FieldInfo)member).GetValue(row);

    /// <summary>A member whose text exists already, or has to be allocated.</summary>
    private sealed class Spelled(MemberInfo member, Func<T, string?> text, Func<T, double>? number = null) : RecordMember<T>(member)
    {
        public override double Number(T row) =>
            number?.Invoke(row) ?? (NumberParser.TryParsePlain(text(row), '.', out double value) ? value : double.NaN);

        public override string? Text(T row) => text(row);
    }

    /// <summary>A member that is formatted into the caller's buffer.</summary>
    private sealed class Formatted<TValue>(
        MemberInfo member, Func<T, TValue?> get, Func<TValue, double> number, Func<TValue, int?>? offset = null) : RecordMember<T>(member)
        where TValue : struct, ISpanFormattable
    {
        public override double Number(T row) => get(row) is { } value ? number(value) : double.NaN;

        public override int? Offset(T row) => get(row) is { } value ? offset?.Invoke(value) : null;

        public override string? Text(T row) =>
            Text(row, stackalloc char[RecordValues.BufferLength]) is { IsEmpty: false } text ? text.ToString() : null;

        public override ReadOnlySpan<char> Text(T row, Span<char> buffer)
        {
            if (get(row) is not { } value || (Kind == ValueKind.Number && double.IsNaN(number(value)))) return default;
            value.TryFormat(buffer, out int length, Kind == ValueKind.Date ? RecordValues.DateFormat : null, CultureInfo.InvariantCulture);
            return typeof(TValue) == typeof(decimal) ? RecordValues.TrimZeros(buffer[..length]) : buffer[..length];
        }
    }
}
