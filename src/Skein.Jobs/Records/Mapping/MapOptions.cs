using System.Text.RegularExpressions;
using Skein.Collectives;
using Skein.Data;

namespace Skein.Jobs;

/// <summary>The settings of <see cref="TableMapping.MapAsync"/>. Immutable.</summary>
public sealed partial record MapOptions
{
    private static readonly Dictionary<string, string> PropertiesOfFlags = new()
    {
        ["--skip-bad-rows"] = "Reading.SkipBadRows",
        ["--separator"] = "Reading.Separator",
        ["--decimal"] = "Reading.DecimalMark",
        ["--date-order"] = "Reading.DayFirst",
        ["--header"] = "Reading.HasHeader",
        ["--encoding"] = "Reading.Encoding",
        ["--sheet"] = "Reading.Sheet",
        ["--missing"] = "Reading.Missing",
        ["--quote"] = "Reading.Quote",
        ["--escape"] = "Reading.Escape",
        ["--s3-endpoint"] = nameof(S3Endpoint),
        ["--ignore"] = "remove its member",
    };

    /// <summary>The number of threads that call the function in each process; at least 1. Default: 1.</summary>
    public int Workers { get; init; } = 1;

    /// <summary>How the input is read. A row is also bad if a member cannot hold its cell. Default: everything is detected.</summary>
    public TableOptions Reading { get; init; } = new();

    /// <summary>
    /// Whether to keep parts that another build of the function's assembly wrote, as after fixing an exception. By default they are
    /// refused, since the function may have changed. Changes to captured values and other assemblies are never detected.
    /// </summary>
    public bool AllowChangedProgram { get; init; }

    /// <summary>The URL of an S3-compatible service; null for <c>AWS_ENDPOINT_URL</c>, or else Amazon S3.</summary>
    public string? S3Endpoint { get; init; }

    /// <summary>This rank's place in its job; null for that of the launcher's variables. Tests run ranks as threads.</summary>
    internal ProcessGroupOptions? Place { get; init; }

    /// <summary>Rewords a reader's message, whose advice names the flags of <c>skein train</c>.</summary>
    internal static string Explain(string message) =>
        Flag().Replace(TrainingAdvice().Replace(message, ""), static flag => PropertiesOfFlags.GetValueOrDefault(flag.Value, flag.Value));

    [GeneratedRegex(@"(?<![\w-])--[a-z0-9-]+")]
    private static partial Regex Flag();

    [GeneratedRegex(@", change the type for training \(.*:category.?\)|, or pass --local-data.*|(?<=--date-order) dmy or mdy")]
    private static partial Regex TrainingAdvice();
}
