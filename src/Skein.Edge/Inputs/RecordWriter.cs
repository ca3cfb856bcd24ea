using System.Diagnostics.CodeAnalysis;
using System.Text.Json;
using Skein.Preprocessing.Inputs;
using Skein.Preprocessing.Records;

namespace Skein.Edge.Inputs;

/// <summary>Connects the members of a record type to the columns of a model.</summary>
internal static class RecordWriter
{
    /// <exception cref="InvalidDataException">A column has no member, or one whose type cannot hold it. The message names all.</exception>
    public static RowWriter<TRow> For<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(InputColumn[] columns, string model)
    {
        RecordMember<TRow>[] members;
        string misfit = $"{model} does not fit {RecordMember.Describe(typeof(TRow))}";
        try
        {
            members = RecordType<TRow>.Shared.Bind(columns.Select(static column => column.Monitor.Name));
        }
        catch (InvalidDataException error)
        {
            throw new InvalidDataException($"{misfit}: {error.Message}", error);
        }

        string[] problems = [.. columns.Zip(members, FindProblem).OfType<string>()];
        if (problems.Length > 0) throw new InvalidDataException($"{misfit}: {string.Join("; ", problems)}");
        RowWriter<TRow>[] writers = [.. columns.Zip(members, WriterOf)];
        return (row, batch, index) =>
        {
            foreach (RowWriter<TRow> write in writers) write(row, batch, index);
        };
    }

    // Numbers and dates skip the conversion to text, which gives the same values.
    private static RowWriter<TRow> WriterOf<TRow>(InputColumn column, RecordMember<TRow> member)
    {
        // The exception: training reads a float by its digits, and the float 1000000.1 is the double 1000000.125.
        bool needsDigits = column.IsDouble && (member.Type == typeof(float) || member.Type == typeof(float?));
        return (member.Kind, column.Monitor.Type) switch
        {
            (ValueKind.Number, "number" or "boolean") when !needsDigits =>
                (row, batch, index) => column.WriteNumber(batch, index, member.Number(row)),
            (ValueKind.Date, "datetime") => (row, batch, index) => column.WriteDate(batch, index, member.Number(row), member.Offset(row)),
            _ => (row, batch, index) => column.WriteText(batch, index, member.Text(row), member.PlainType),
        };
    }

    private static string? FindProblem<TRow>(InputColumn column, RecordMember<TRow> member)
    {
        ColumnMonitor monitor = column.Monitor;
        Type type = member.PlainType;
        // These can hold any cell, as they can in training.
        if (type == typeof(string) || type == typeof(object) || type == typeof(JsonElement)) return null;
        if ((type == typeof(char) || type.IsEnum) && monitor.Type is "number" or "boolean") return null;
        string? remedy = monitor.Type switch
        {
            "number" when member.Kind is not (ValueKind.Number or ValueKind.Boolean) => "holds numbers: use a number type",
            "boolean" when member.Kind is not (ValueKind.Number or ValueKind.Boolean) => "is true or false: use bool",
            "datetime" when member.Kind != ValueKind.Date => "holds dates: use DateOnly, DateTime or DateTimeOffset",
            "vector" when member.Kind != ValueKind.Vector => "holds lists of numbers: use float[]",
            "text" or "sequence" when member.Kind != ValueKind.Text => "holds text: use string",
            _ => monitor.Typed.FindProblem(type),
        };
        return remedy is null ? null : $"'{member.Name}' has the type {RecordMember.Describe(type)}, but its column {remedy}";
    }
}
