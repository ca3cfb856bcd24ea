using System.Globalization;
using Skein.Collectives;

namespace Skein.Hosting.Clusters;

/// <summary>Supports C# programs that write the flags of <c>skein train</c> into <see cref="ClusterJob.Arguments"/> themselves.</summary>
internal static class UnresolvedJob
{
    /// <summary>Returns the arguments with each <c>--option=value</c> as two words.</summary>
    public static string[] SplitOptions(IEnumerable<string> arguments) =>
        [.. arguments.SelectMany(static word => word.StartsWith("--", StringComparison.Ordinal) ? word.Split(['=', ':'], 2) : [word])];

    /// <summary>Returns the job with <see cref="ClusterJob.Resolution"/> set. A job that has one is returned unchanged.</summary>
    public static ClusterJob Resolved(this ClusterJob job)
    {
        if (job.Resolution is not null) return job;
        string[] words = SplitOptions(NodeCommand.SkeinArgumentsOf(job) ?? []);
        if (words.Where((word, i) => word is not ['-', ..] && (i == 0 || words[i - 1] is "--json" or "--verbose" or not ['-', ..]))
            .FirstOrDefault() != "train")
        {
            return job with { Resolution = new(IsTraining: false, CanResume: job.RunDirectory is not null) };
        }

        string? directory = job.RunDirectory ?? Value("--run-dir");
        ClusterJob.Require(
            (Value("--run-dir") ?? directory) == directory,
            $"the job's --run-dir is {directory}, but that of skein train is {Value("--run-dir")}: give only one");
        return job with
        {
            Arguments =
            [
                .. job.Arguments, .. Missing("--run-dir", directory), .. Missing("--checkpoint-every", job.CheckpointEvery),
                .. Missing("--grace", job.Grace == ClusterJob.DefaultGrace ? null : job.Grace.TotalSeconds),
            ],
            RunDirectory = directory,
            Grace = double.TryParse(Value("--grace"), CultureInfo.InvariantCulture, out double seconds) && seconds is > 0 and < 1e6
                ? TimeSpan.FromSeconds(seconds)
                : job.Grace,
            Elastic = job.Elastic ?? (Value("--elastic") is { } size ? ElasticSize.Parse(size) : null),
            Preemptible = job.Preemptible || words.Contains("--preemptible"),
            LaunchOptions =
            [
                .. job.LaunchOptions, "--show", "rank-0",
                .. NodeCommand.WatchOptions.Where(words.Contains).Select(option =>
                    option == "--trace" && Value(option) is not [>= '0' and <= '9', ..] ? option : $"{option}={Value(option)}"),
            ],
            Resolution = new(IsTraining: true, CanResume: (directory ?? Value("--checkpoint-dir")) is not null),
        };

        string? Value(string option) => words.SkipWhile(word => word != option).ElementAtOrDefault(1);

        string[] Missing(string option, object? value) =>
            value is null || words.Contains(option) ? [] : [option, Convert.ToString(value, CultureInfo.InvariantCulture)!];
    }
}
