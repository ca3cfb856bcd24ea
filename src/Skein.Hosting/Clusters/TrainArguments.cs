namespace Skein.Hosting.Clusters;

/// <summary>The arguments of a job whose program is <c>skein train</c>, some of which its launcher needs too.</summary>
internal sealed class TrainArguments(IReadOnlyList<string> words)
{
    /// <summary>Returns null if the job runs any other program.</summary>
    public static TrainArguments? Of(ClusterJob job) =>
        NodeCommand.SkeinArgumentsOf(job) is { } words && words.Contains("train") ? new TrainArguments(words) : null;

    /// <summary>Returns the options that only a launcher can carry out.</summary>
    public IEnumerable<string> ForLauncher()
    {
        foreach (string option in (string[])["--chaos", "--chaos-seed", "--seed", "--hang-after", "--on-hang"])
        {
            // The seed is the default of the faults' seed.
            if (Value(option) is { } value && (option != "--seed" || Has("--chaos"))) yield return $"{option}={value}";
        }

        if (Has("--trace")) yield return Value("--trace") is [>= '0' and <= '9', ..] steps ? $"--trace={steps}" : "--trace";
    }

    public bool Has(string option) => words.Contains(option) || Value(option) is not null;

    /// <summary>Returns an option's value in any of the forms that the command line accepts; null if it is absent.</summary>
    public string? Value(string option)
    {
        for (int i = 0; i < words.Count; i++)
        {
            if (!words[i].StartsWith(option, StringComparison.Ordinal)) continue;
            string rest = words[i][option.Length..];
            if (rest is ['=' or ':', ..]) return rest[1..];
            if (rest.Length == 0 && i + 1 < words.Count) return words[i + 1];
        }

        return null;
    }
}
