namespace Skein.Hosting.Clusters;

/// <summary>The arguments of a job whose program is <c>skein train</c>, some of which its launcher needs too.</summary>
internal sealed class TrainArguments(IReadOnlyList<string> words)
{
    /// <summary>Returns null if the job runs any other program.</summary>
    public static TrainArguments? Of(ClusterJob job) =>
        SkeinArguments(job) is { } words && words.Contains("train") ? new TrainArguments(words) : null;

    /// <summary>Returns the arguments after <c>skein</c>, <c>dotnet skein</c> or <c>dotnet skein.dll</c>; null for other programs.</summary>
    public static IReadOnlyList<string>? SkeinArguments(ClusterJob job)
    {
        if (IsSkein(job.Program)) return job.Arguments;
        bool isHosted = Path.GetFileName(job.Program) == "dotnet" && job.Arguments is [var first, ..] && IsSkein(first);
        return isHosted ? [.. job.Arguments.Skip(1)] : null;

        static bool IsSkein(string path) => Path.GetFileName(path) is "skein" or "skein.dll" or "Skein.Cli" or "Skein.Cli.dll";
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
