using Skein.Data.Storage.Lake;

namespace Skein.Data.Tables.Inference;

/// <summary>Reads the types that the schemas of a table's files declare. On a share, it is collective.</summary>
internal static class DeclaredTypes
{
    /// <summary>Returns the type that all files declare for each column; null where they declare none, or several.</summary>
    public static StoredType?[] Gather(Table table, string[] columns)
    {
        if (columns is []) return [];
        StoredType?[]? own = table.Readers.Select(file => ListDeclared(file, columns)).Aggregate((StoredType?[]?)null, KeepEqual);
        return table.Group.AllGather(own).Aggregate(KeepEqual) ?? new StoredType?[columns.Length];
    }

    // Null stands for no file.
    private static StoredType?[]? KeepEqual(StoredType?[]? first, StoredType?[]? second) =>
        first is null || second is null ? first ?? second : [.. first.Zip(second, static (one, other) => one == other ? one : null)];

    private static StoredType?[] ListDeclared(FileReader file, string[] columns)
    {
        if (file.Lake is { } lake)
        {
            var declared =
                lake.Columns.ToDictionary(static column => column.Name, static column => StoredType.Of(DeltaTypes.ToArrow(column.Type)));
            return Array.ConvertAll(columns, column => declared.GetValueOrDefault(column));
        }

        if (file.Types is not { } types) return new StoredType?[columns.Length];
        var names = new NameLookup(file.Names);
        return Array.ConvertAll(columns, column => names.IndexOf(column) is >= 0 and var at ? types[at] : null);
    }
}
