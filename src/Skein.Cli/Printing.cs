using System.CommandLine;
using System.Text.Json;
using System.Text.Json.Nodes;

namespace Skein.Cli;

/// <summary>Writes the results of commands.</summary>
internal static class Printing
{
    /// <summary>Writes a result to stdout, as JSON or as lines for people, and returns <see cref="ExitCodes.Done"/>.</summary>
    public static int Print<T>(this ParseResult parsed, T result, params IEnumerable<string> lines)
    {
        if (parsed.GetValue(CommonOptions.Json)) Console.WriteLine(JsonSerializer.Serialize(result, TrainSummary.Json));
        else foreach (string line in lines) Console.WriteLine(line);
        return ExitCodes.Done;
    }

    /// <summary>Like <see cref="Print"/>, and adds the notices that the command has raised to the JSON.</summary>
    public static int PrintWithNotices(this ParseResult parsed, object result, params IEnumerable<string> lines)
    {
        JsonNode? fields = parsed.GetValue(CommonOptions.Json) ? JsonSerializer.SerializeToNode(result, TrainSummary.Json) : null;
        fields?["notices"] = JsonSerializer.SerializeToNode(NoticeLog.All, TrainSummary.Json);
        return parsed.Print(fields, lines);
    }

    /// <summary>Adds the version of a Delta Lake table to a command's result.</summary>
    public static object WithDataVersion(object result, long? version)
    {
        if (version is null) return result;
        JsonNode fields = JsonSerializer.SerializeToNode(result, TrainSummary.Json)!;
        fields["data_version"] = version;
        return fields;
    }

    /// <summary>Returns lines of columns, each as wide as its widest cell.</summary>
    /// <param name="rows">One or more, with as many cells each.</param>
    public static IEnumerable<string> Columns(IReadOnlyList<string[]> rows)
    {
        int[] widths = [.. rows[0].Select((_, column) => rows.Max(row => row[column].Length))];
        return rows.Select(row => string.Join("  ", row.Select((cell, column) => cell.PadRight(widths[column]))).TrimEnd());
    }
}
