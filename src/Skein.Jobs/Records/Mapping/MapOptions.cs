using System.Text.RegularExpressions;
using Skein.Data;

namespace Skein.Jobs;

/// <summary>The settings of a map by <see cref="TableMapping"/>. Immutable.</summary>
/// <remarks>
/// A short map runs faster if the project turns off .NET's profile-guided optimization, by setting <c>TieredPGO</c> to false. A map that
/// <c>skein submit</c> started resumes after Slurm's time limit, or after Kubernetes evicts it.
/// </remarks>
public sealed partial record MapOptions
{
    private static readonly LibraryBoundary Boundary =
        new(static () => [.. OptionProperty.ListOf<MapOptions>(), .. OptionProperty.ListOf<TableOptions>($"{nameof(Reading)}.")]);

    /// <summary>The number of threads that call the function in each process; at least 1. Default: 1.</summary>
    public int Workers { get; init; } = 1;

    /// <summary>The most unfinished calls of an asynchronous function for each worker; at least 1. Default null: 8.</summary>
    public int? ConcurrentCalls { get; init; }

    /// <summary>
    /// Whether each record is preceded by all columns of its row, except those that have the name of one of its members. Default: false.
    /// </summary>
    public bool KeepColumns { get; init; }

    /// <summary>
    /// Whether a value may change between a column and a member. By default, a map keeps each value exactly, or stops. True rounds
    /// decimals to 18 places, times to microseconds and lists to float64, and reads empty strings and NaN as null.
    /// </summary>
    public bool? AllowRounding { get; init; }

    /// <summary>How the input is read. A row is also bad if a member cannot hold its cell. Default: everything is detected.</summary>
    public TableOptions Reading { get; init; } = new();

    /// <summary>
    /// Whether a finished output is only updated, by mapping the parts whose rows have changed. Set it only if the function still gives the
    /// same records: Skein cannot see a change in a captured value, a file or a service. Default false: a finished map is computed again,
    /// and only an unfinished one keeps its parts.
    /// </summary>
    public bool Incremental { get; init; }

    /// <summary>
    /// Whether to keep parts that another build of the function's assembly wrote, as after fixing an exception. By default they are
    /// refused, since the function may have changed. It applies to an unfinished or <see cref="Incremental"/> map.
    /// </summary>
    public bool AllowChangedProgram { get; init; }

    /// <summary>The URL of an S3-compatible service; null for <c>AWS_ENDPOINT_URL</c>, or else Amazon S3.</summary>
    public string? S3Endpoint { get; init; }

    /// <summary>This rank's place in its job; null for that of the launcher's variables. Tests run ranks as threads.</summary>
    internal ProcessGroupOptions? Place { get; init; }

    /// <summary>Rewords a reader's message, whose advice names the flags of <c>skein train</c>.</summary>
    internal static string Explain(string message) => Boundary.Reword(TrainingAdvice().Replace(message, ""));

    [GeneratedRegex(
        @", change the type for training \(.*:category.?\)|, or pass --local-data.*| \(--ignore\)|(?<=--date-order dmy) or mdy")]
    private static partial Regex TrainingAdvice();
}
