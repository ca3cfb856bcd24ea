using System.Text.Json;
using Apache.Arrow;

namespace Skein.Data.Storage.Lake;

/// <summary>A column of a Delta Lake table, or a field inside one, and how to find it in a Parquet file. Immutable.</summary>
/// <param name="Name">The name that users see.</param>
/// <param name="PhysicalName">The name in files and in partition values.</param>
/// <param name="Type">The primitive type, or null for a nested one.</param>
/// <param name="Members">The fields of a struct or of a map's entries, also inside lists; otherwise null.</param>
internal sealed record DeltaField(string Name, string PhysicalName, string? Type, DeltaField[]? Members)
{
    /// <summary>The Parquet field id, if columns are mapped by id.</summary>
    public string? Id { get; private init; }

    /// <summary>Whether the table's metadata lists it as a partition column.</summary>
    public bool IsPartition { get; init; }

    // Writers name the key and the value of a map as they like.
    private int? Position { get; init; }

    /// <summary>Parses the fields of a struct type, such as a table's schema.</summary>
    /// <param name="type">The type.</param>
    /// <param name="mapping">The column mapping mode: none, name or id.</param>
    /// <exception cref="NotSupportedException">A field's type has changed in an unknown way, which the message names.</exception>
    public static DeltaField[] ParseStruct(JsonElement type, string mapping) =>
        [.. type.Require("fields").EnumerateArray().Select(field => Parse(field, mapping))];

    /// <summary>Returns the index of each declared field among the stored ones, or -1 if the file lacks it.</summary>
    public static int[] Locate(DeltaField[] declared, IReadOnlyList<Field> stored)
    {
        IEnumerable<int> indices = Enumerable.Range(0, stored.Count);
        ILookup<string?, int> byId = indices.ToLookup(at => ReadId(stored[at]));
        // Delta Lake ignores the letter case of names, and nothing else.
        ILookup<string, int> byName = indices.ToLookup(at => stored[at].Name, StringComparer.OrdinalIgnoreCase);
        return [.. declared.Select(Find)];

        int Find(DeltaField field)
        {
            if (field.Position is { } position) return position < stored.Count ? position : -1;
            if (field.Id is not null) return byId[field.Id].FirstOrDefault(-1);
            return byName[field.PhysicalName].OrderBy(at => stored[at].Name != field.PhysicalName).FirstOrDefault(-1);
        }
    }

    public static string? ReadId(Field stored) => stored.Metadata?.GetValueOrDefault("PARQUET:field_id");

    private static DeltaField Parse(JsonElement field, string mapping)
    {
        DeltaField plain = Create(field.RequireText("name"), field.Require("type"), mapping);
        CheckTypeChanges(plain.Name, field);
        if (mapping == "none") return plain;
        JsonElement metadata = field.Require("metadata");
        return plain with
        {
            PhysicalName = metadata.RequireText("delta.columnMapping.physicalName"),
            Id = mapping == "id" ? metadata.Require("delta.columnMapping.id").ToString() : null,
        };
    }

    private static void CheckTypeChanges(string name, JsonElement field)
    {
        if (field.Find("metadata")?.Find("delta.typeChanges") is not { } changes) return;
        foreach (JsonElement change in changes.EnumerateArray())
        {
            string from = change.RequireText("fromType"), to = change.RequireText("toType");
            if (DeltaTypes.Widens(from, to)) continue;
            string path = change.Find("fieldPath") is { } inner ? $"{name}.{inner.GetString()}" : name;
            throw new NotSupportedException($"a change of '{path}' from {from} to {to}");
        }
    }

    private static DeltaField Create(string name, JsonElement type, string mapping)
    {
        if (type.ValueKind == JsonValueKind.String) return new(name, name, type.GetString(), Members: null);
        DeltaField[]? members = type.RequireText("type") switch
        {
            "struct" => ParseStruct(type, mapping),
            "array" => Create(name, type.Require("elementType"), mapping).Members,
            "map" =>
            [
                Create("key", type.Require("keyType"), mapping) with { Position = 0 },
                Create("value", type.Require("valueType"), mapping) with { Position = 1 },
            ],
            _ => null,
        };
        return new(name, name, Type: null, members);
    }
}
