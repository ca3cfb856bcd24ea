using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;

namespace Skein.Jobs.Commands;

/// <summary>The settings of the program that runs a job. <see cref="JobRunner"/> holds and documents them.</summary>
internal sealed record HostSettings
{
    public static IReadOnlyList<string> Tool { get; } = ["skein"];

    public IReadOnlyList<string> Command { get; init; } = Tool;
    public IReadOnlyList<string>? WorkerCommand { get; init; }
    public IReadOnlyDictionary<string, string> WorkerEnvironment { get; init; } = new Dictionary<string, string>();
    public ILogger Logger { get; init; } = NullLogger.Instance;
    public IProgress<JobProgress>? Progress { get; init; }
    public bool UseConsole { get; init; }
    public bool HandleSignals { get; init; }
    public bool Verbose { get; init; }
    public bool Json { get; init; }
    public bool ReturnsRefusals { get; init; }
    public Func<string, IJobView?> StartView { get; init; } = static _ => null;
    public Func<Task> InstallLibTorch { get; init; } = static () => Task.CompletedTask;
    public Func<string, string> Explain { get; init; } = static message => message;

    /// <summary>The arguments of a <c>skein train</c> process that reads its specification from <see cref="JobSpec.Variable"/>.</summary>
    public string[] TrainCommand()
    {
        List<string> words = [.. Command, "train"];
        if (Json) words.Add("--json");
        if (Verbose) words.Add("--verbose");
        return [.. words];
    }
}
