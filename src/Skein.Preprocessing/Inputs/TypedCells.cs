using System.Collections.Concurrent;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Records;

namespace Skein.Preprocessing.Inputs;

/// <summary>
/// Spells a program's numbers, Booleans and enums as one column of a model's training data did: 7.5 as the category 7.50, and an enum as
/// its name or as the integer that a database stores. Thread-safe.
/// </summary>
/// <param name="categories">The column's categories or classes; empty for any other column.</param>
/// <param name="holdsNumbers">Whether it is a column of numbers or Booleans.</param>
internal sealed class TypedCells(IEnumerable<string> categories, bool holdsNumbers)
{
    // Bounds the memory for a member whose values are mostly unseen.
    private const int MaxKept = 10_000;

    private readonly string[] values = [.. categories.Where(static value => value.Length > 0)];
    private readonly ConcurrentDictionary<(Type, string), string> cells = new();
    private readonly ConcurrentDictionary<Type, bool> fitting = new();
    private int kept;

    private LabelLookup ByValue => field ??= new(values);

    private NameLookup ByName => field ??= new(values);

    /// <summary>Returns the cell for a value, given as <see cref="RecordValues.TextOf(object)"/> spells it.</summary>
    public string CellOf(string text, Type type)
    {
        if (values.Length == 0 && !(holdsNumbers && type.IsEnum)) return text;
        if (cells.TryGetValue((type, text), out string? cell)) return cell;
        cell = Find(text, type) ?? text;
        if (kept < MaxKept && cells.TryAdd((type, text), cell)) Interlocked.Increment(ref kept);
        return cell;
    }

    /// <summary>Returns the rest of a sentence about the column if no value of a type can be one of its categories; else null.</summary>
    public string? FindProblem(Type type) => values.Length == 0 || fitting.GetOrAdd(type, static (one, self) => self.Fits(one), this)
        ? null
        : $"holds categories such as {NameLookup.List([.. values.Take(5)])}: use string, or an enum with those names or values";

    private string? Find(string text, Type type)
    {
        if (!type.IsEnum) return RecordValues.KindOf(type) is ValueKind.Number or ValueKind.Boolean ? At(ByValue.IndexOf(text)) : null;
        if (holdsNumbers) return CellText.ParseBoolean(text) is not null || IsUnknownAnswer(text, type) ? text : IntegerOf(text, type);
        return At(ByName.IndexOf(text)) ?? (AreValuesOf(type) ? At(ByValue.IndexOf(IntegerOf(text, type))) : null);

        string? At(int index) => index < 0 ? null : values[index];
    }

    private static string IntegerOf(string name, Type type) => ((Enum)Enum.Parse(type, name)).ToString("D");

    private static bool IsUnknownAnswer(string name, Type type) =>
        CellText.IsMissingNumber(name) && Enum.GetNames(type).Any(static other => CellText.ParseBoolean(other) is not null);

    // An enum that counts from 0 would be off by one in a column that counts from 1. An undefined value is spelled as a number.
    private bool AreValuesOf(Type type) => Array.TrueForAll(values, value => NumberParser.IsNumber(value)
        && Enum.TryParse(type, LabelLookup.MeaningOf(value), out object? member)
        && (!NumberParser.IsNumber($"{member}") || type.IsDefined(typeof(FlagsAttribute), inherit: false)));

    private bool Fits(Type type) => type.IsEnum
        ? Enum.GetNames(type).Any(name => ByName.IndexOf(name) >= 0) || AreValuesOf(type)
        : Array.Exists(values, value => RecordValues.KindOf(type) switch
        {
            ValueKind.Number or ValueKind.Boolean => LabelLookup.ValueOf(value) is not null,
            ValueKind.Date => value is [_, _, _, _, '-', ..] && !double.IsNaN(DateText.Parse(value).DayFirst),
            ValueKind.Vector => value is ['[', ..],
            _ => true,
        });
}
