using System.CommandLine;
using System.Globalization;
using System.Text.Json;

namespace Skein.Cli.Checkpoints;

/// <summary>Makes <c>skein checkpoint</c>: what can be done with checkpoints besides going on from them.</summary>
internal static class CheckpointCommand
{
    public static Command Create() => new("checkpoint", "List, inspect, verify, compare and convert checkpoints")
    {
        ListCommand.Create(), InspectCommand.Create(), VerifyCommand.Create(), DiffCommand.Create(), ConvertCommand.Create(),
        ReshardCommand.Create(),
    };

    /// <summary>Writes a result to stdout: as JSON, or for people.</summary>
    public static void Print<T>(ParseResult parsed, T result, IEnumerable<string> lines)
    {
        if (parsed.GetValue(CommonOptions.Json)) Console.WriteLine(JsonSerializer.Serialize(result, TrainSummary.Json));
        else foreach (string line in lines) Console.WriteLine(line);
    }

    /// <summary>Lines of columns, each as wide as its widest cell.</summary>
    /// <param name="rows">One or more, with as many cells each.</param>
    public static IEnumerable<string> Columns(IReadOnlyList<string[]> rows)
    {
        int[] widths = [.. rows[0].Select((_, column) => rows.Max(row => row[column].Length))];
        return rows.Select(row => string.Join("  ", row.Select((cell, column) => cell.PadRight(widths[column]))).TrimEnd());
    }

    /// <summary>A shape, as in <c>[64, 128]</c>.</summary>
    public static string Shape(IEnumerable<long> lengths) =>
        $"[{string.Join(", ", lengths.Select(static length => length.ToString(CultureInfo.InvariantCulture)))}]";
}
