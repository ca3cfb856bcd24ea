using System.Collections.Concurrent;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Platform;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// The instructions for one checked run of a program, which reach its ranks as JSON in an environment variable.
/// </summary>
/// <param name="Folder">The private folder for this run's traces.</param>
internal sealed record CheckPlan(string Folder)
{
    public const string Variable = "SKEIN_LOOP_CHECK";

    private static readonly AsyncLocal<CheckPlan?> OfThreads = new();

    private readonly ConcurrentDictionary<int, CheckTrace> traces = [];

    /// <summary>The plan that the launcher has given this process; null in an ordinary run.</summary>
    public static CheckPlan? OfProcess { get; } =
        Environment.GetEnvironmentVariable(Variable) is { Length: > 0 } text ? JsonSerializer.Deserialize<CheckPlan>(text) : null;

    /// <summary>The plan of the running check; null in an ordinary run. Tests set it for ranks that are threads.</summary>
    public static CheckPlan? Current { get => OfThreads.Value ?? OfProcess; set => OfThreads.Value = value; }

    /// <summary>The last step to run; null in the reference run, which decides on it and on the <see cref="Cuts"/>.</summary>
    public long? LastStep { get; init; }

    /// <summary>The positions before which a loop ends early.</summary>
    public IReadOnlyList<string> Cuts { get; init; } = [];

    /// <summary>The folder of the checkpoint that the run saves or resumes from; null for neither.</summary>
    public string? CheckpointFolder { get; init; }

    /// <summary>The step after which the run saves; null if it resumes instead.</summary>
    public long? SaveStep { get; init; }

    /// <summary>Whether the run repeats the reference with other rounding and other random numbers, to measure their effect.</summary>
    public bool IsControl { get; init; }

    /// <summary>Whether the program's random numbers are turned off, with the <see cref="NoiseSwitch"/>.</summary>
    public bool IsNoiseOff { get; init; }

    /// <summary>Whether a job follows the check. The run then has a checkpoint only if that job can be restored.</summary>
    public bool PrecedesJob { get; init; }

    /// <summary>The longest time without an iteration; null for the launch's timeout.</summary>
    public TimeSpan? Patience { get; init; }

    /// <summary>The stand-in for the user's files; null if the ranks are threads.</summary>
    public PrivateFiles? Files { get; init; }

    /// <summary>The temporary folder of the whole check.</summary>
    [JsonIgnore]
    public string Scratch => Path.GetDirectoryName(Folder)!;

    /// <summary>Ends the program, and never returns. Tests replace it.</summary>
    [JsonIgnore]
    public Action Exit { get; init; } = static () => SystemProcesses.Current.ExitDuringWork(0);

    /// <summary>The file whose time shows when the program has last advanced. It is missing if the program has not loaded Skein.</summary>
    [JsonIgnore]
    public string ProgressFile => Path.Combine(Folder, "progress");

    /// <summary>Returns the value of <see cref="Variable"/>.</summary>
    public string Format() => JsonSerializer.Serialize(this);

    /// <summary>Returns the trace that a rank is recording in this run, which all its loops share.</summary>
    public CheckTrace TraceOf(int rank) => traces.GetOrAdd(rank, static _ => new CheckTrace());

    public void ReportProgress() => File.WriteAllBytes(ProgressFile, []);
}
