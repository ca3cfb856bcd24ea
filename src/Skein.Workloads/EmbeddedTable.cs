using System.Globalization;
using System.Reflection;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads;

/// <summary>Reads the data of the built-in workloads that are tables of numbers.</summary>
internal static class EmbeddedTable
{
    /// <summary>Returns the numbers of a CSV resource, row after row.</summary>
    public static float[] Read(Assembly assembly, string name, bool hasHeader)
    {
        using Stream resource = assembly.GetManifestResourceStream(name)!;
        return Read(resource, name, hasHeader);
    }

    /// <summary>Returns the numbers of a CSV file, row after row.</summary>
    public static float[] Read(Stream file, string name, bool hasHeader)
    {
        using var reader = new CsvReader(file, name, ',');
        IEnumerable<string> cells = reader.ReadAll().Skip(hasHeader ? 1 : 0).SelectMany(static row => row);
        return [.. cells.Select(static cell => float.Parse(cell, CultureInfo.InvariantCulture))];
    }
}
