using Skein.Data;

namespace Skein.Jobs;

/// <summary>Compares the hosts' commands. Replicas that take different steps would drift apart without any error.</summary>
internal static class SharedOptions
{
    // Paths, devices and memory settings may differ between hosts. Models and data have comparisons of their own.
    private static readonly string[] Names =
    [
        "--optimizer", "--learning-rate", "--lr-schedule", "--warmup-steps", "--decay-steps", "--weight-decay", "--max-gradient-norm",
        "--lora-alpha", "--sparsity", "--trees", "--tree-option", "--factors", "--iterations", "--confidence", "--regularization",
        "--fit-workers", "--balance", "--model-size", "--tokens", "--vocabulary",
    ];

    // A trainer compares these itself, but its error would end the workers that hold the state too.
    private static readonly string[] NamesForJoiners = [.. Names, "--batch-size", "--epochs", "--max-steps", "--seed", "--precision"];

    /// <summary>Throws on all ranks unless they train alike. Collective.</summary>
    /// <exception cref="UsageException">An option differs.</exception>
    public static void Check(JobSpec spec, ReadingGroup ranks, bool hasJoiners)
    {
        string[] own = Array.ConvertAll(hasJoiners ? NamesForJoiners : Names, name => Describe(JobOption.Get(name), spec));
        string[][] all = ranks.AllGather(own);
        foreach ((int rank, string[] options) in all.Index())
        {
            foreach ((string first, string other) in all[0].Zip(options))
            {
                if (first == other) continue;
                throw new UsageException($"rank 0 has {first}, but rank {rank} has {other}: give every host the same options");
            }
        }
    }

    private static string Describe(JobOption option, JobSpec spec)
    {
        // Hosts may have different numbers of cores.
        string? value = option.ValueIn(spec) is IEnumerable<string> values
            ? string.Join(' ', values.Where(static one => !one.Contains("thread", StringComparison.Ordinal)))
            : option.TextIn(spec);
        return string.IsNullOrEmpty(value) ? $"no {option.Name}" : $"{option.Name} {value}";
    }
}
