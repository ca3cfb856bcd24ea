using Skein.Preprocessing.Records;

namespace Skein.Jobs.Specification;

/// <summary>Compares jobs by the declared effects of their options. No result depends on an option's help section.</summary>
/// <remarks>
/// <c>SharedOptions</c> compares all options between hosts, by their <see cref="Locality"/>. <c>ResumeRules</c>, <c>RunExtension</c>,
/// <c>FinishedJob</c> and <c>FoldStore</c> compare the rows, the model, the training and the limit. To decide whether new rows start a new
/// run, <c>ResumeRules</c> compares only the rows and the limit.
/// </remarks>
internal static class JobChanges
{
    private const string TreeOption = "--tree-option";

    private static readonly JobOption[] Sorted = [.. JobOption.All.OrderBy(static option => option.Name, StringComparer.Ordinal)];

    /// <summary>Returns the options that have one of the effects, and whose values differ between two jobs.</summary>
    public static JobOption[] Between(JobSpec first, JobSpec second, Effect effects) =>
        Between(Describe(first, effects), Describe(second, effects), effects);

    /// <summary>The same for results of <see cref="Describe"/>, from a checkpoint or from another host.</summary>
    public static JobOption[] Between(
        IReadOnlyDictionary<string, string> first, IReadOnlyDictionary<string, string> second, Effect effects) =>
        Array.FindAll(
            Sorted, option => option.Affects(effects) && first.GetValueOrDefault(option.Name) != second.GetValueOrDefault(option.Name));

    /// <summary>Returns the arguments of each option that is set and has one of the effects, by its flag.</summary>
    /// <param name="spec">The job.</param>
    /// <param name="effects">The effects.</param>
    /// <param name="omits">Selects options to leave out.</param>
    public static SortedDictionary<string, string> Describe(JobSpec spec, Effect effects, Func<JobOption, bool>? omits = null)
    {
        spec = spec with { Seed = spec.Seed ?? 0 };
        // The copy of a program's rows has another name in every call.
        if (spec.Workload is { } data && RecordsFile.Is(data)) spec = spec with { Workload = RecordsFile.Extension };
        var values = new SortedDictionary<string, string>(StringComparer.Ordinal);
        foreach (JobOption option in Sorted.Where(option => option.Affects(effects) && omits?.Invoke(option) != true))
        {
            string[] words = option.Name == TreeOption ? [.. NormalizeTreeOptions(spec)] : [.. option.ToArguments(spec)];
            if (words.Length > 0) values[option.Name] = string.Join(' ', words);
        }

        return values;
    }

    /// <summary>Returns some of a job's described options for a message, such as <c>--epochs 3, no --lora</c>.</summary>
    public static string Show(IReadOnlyDictionary<string, string> values, IEnumerable<JobOption> options) =>
        string.Join(", ", options.Select(option => values.GetValueOrDefault(option.Name) ?? $"no {option.Name}"));

    // A later value of a parameter wins, and hosts may have different numbers of cores.
    private static IEnumerable<string> NormalizeTreeOptions(JobSpec spec) =>
        (spec.TreeOptions ?? []).GroupBy(static assignment => assignment.Split('=')[0].Trim())
            .Where(static parameter => !parameter.Key.Contains("thread", StringComparison.Ordinal))
            .OrderBy(static parameter => parameter.Key, StringComparer.Ordinal)
            .Select(static parameter => $"{TreeOption} {parameter.Last()}");
}
