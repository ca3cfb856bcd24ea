namespace Skein.Data.Tables.Inference;

/// <summary>The names and representations of <see cref="ColumnType"/>s.</summary>
internal static class ColumnTypes
{
    /// <summary>Returns the name in options and JSON, such as <c>datetime</c>.</summary>
    public static string ToName(this ColumnType type) => type.ToString().ToLowerInvariant();

    /// <summary>Returns the representation in which a column of this type is read.</summary>
    public static ColumnKind ToKind(this ColumnType type) => type switch
    {
        ColumnType.Number => ColumnKind.Number,
        ColumnType.Boolean => ColumnKind.Boolean,
        ColumnType.DateTime => ColumnKind.DateTime,
        ColumnType.Vector => ColumnKind.Vector,
        _ => ColumnKind.Text,
    };

    /// <summary>Parses overrides of the form <c>NAME:TYPE</c>. The name may contain colons, and the last override of a name wins.</summary>
    /// <exception cref="FormatException">An override has no name or an unknown type; the message lists the types.</exception>
    public static IReadOnlyDictionary<string, ColumnType> ParseOverrides(IEnumerable<string> overrides)
    {
        var types = Enum.GetValues<ColumnType>().ToDictionary(ToName, StringComparer.OrdinalIgnoreCase);
        var parsed = new Dictionary<string, ColumnType>();
        foreach (string text in overrides)
        {
            int colon = text.LastIndexOf(':');
            if (colon <= 0 || !types.TryGetValue(text[(colon + 1)..].Trim(), out ColumnType type))
            {
                throw new FormatException($"'{text}' is not NAME:TYPE; the types are {string.Join(", ", types.Keys)}");
            }

            parsed[text[..colon].Trim()] = type;
        }

        return parsed;
    }
}
