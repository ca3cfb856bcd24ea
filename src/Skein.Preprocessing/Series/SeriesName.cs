namespace Skein.Preprocessing.Series;

/// <summary>Names a series after its values in the group columns, as in <c>north,milk</c>. A single value is its own name.</summary>
internal static class SeriesName
{
    /// <summary>Returns a name that no other values have; empty for no values.</summary>
    public static string Of(string[] values) => values is [var only] ? only : string.Join(',', values.Select(static value =>
        value.Replace("%", "%25", StringComparison.Ordinal).Replace(",", "%2C", StringComparison.Ordinal)));

    /// <summary>Returns the values in a name of so many columns.</summary>
    public static string[] Split(string name, int columns) =>
        columns == 1 ? [name] : Array.ConvertAll(name.Split(',')[..columns], Uri.UnescapeDataString);
}
