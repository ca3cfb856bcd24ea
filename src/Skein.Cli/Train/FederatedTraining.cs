using System.CommandLine;
using Skein.Cli.Federated;

namespace Skein.Cli.Train;

/// <summary><c>--strategy federated</c>, the short form of <c>skein federated simulate</c>: an epoch is a round.</summary>
internal static class FederatedTraining
{
    private const string Federated = "federated", Algorithm = Federated + ":";

    /// <summary>The flags that <see cref="JobSpec.Federated"/> holds.</summary>
    public static IReadOnlyList<Option> Options { get; } =
        [.. SimulateCommand.OwnOptions.Where(static option => JobOption.Find(option.Name) is null)];

    /// <summary>Returns whether this is the strategy, perhaps with an algorithm after a colon.</summary>
    public static bool IsNamed(string? strategy) =>
        strategy == Federated || strategy?.StartsWith(Algorithm, StringComparison.Ordinal) == true;

    /// <summary>Adds the federated flags on the command line to a specification.</summary>
    public static JobSpec Read(ParseResult parsed, JobSpec spec)
    {
        Dictionary<string, string> values = new(spec.Federated ?? new Dictionary<string, string>());
        foreach (Option option in Options.Where(parsed.IsWritten))
        {
            string value = parsed.GetResult(option)!.Tokens is [.., var last] ? last.Value : "true";
            values[option.Name[2..]] = option.HelpName == "FILE" ? Path.GetFullPath(value) : value;
        }

        return values.Count == 0 ? spec : spec with { Federated = values };
    }

    /// <summary>Returns the job of a <c>skein federated simulate</c> command line, for its <c>job.json</c>.</summary>
    public static JobSpec OfSimulation(ParseResult parsed, string? workload)
    {
        var spec = new JobSpec { Workload = workload };
        foreach (Option option in SimulateCommand.Options.Append(CommonOptions.Seed).Except(Options).Where(parsed.IsWritten))
        {
            if (JobOption.Find(option.Name) is null) continue;
            spec = spec.With(option.Name, parsed.GetResult(option)!.GetValueOrDefault<object?>());
        }

        return Read(parsed, spec with { Strategy = spec.Strategy is null ? Federated : Algorithm + spec.Strategy }).ToRepeatable();
    }

    /// <summary>Runs the long form of the job.</summary>
    /// <exception cref="UsageException">The job has an option that simulations do not support.</exception>
    public static Task<int> RunAsync(JobSpec spec, ParseResult parsed)
    {
        spec.Validate();
        IEnumerable<string> output = ((Option<bool>[])[CommonOptions.Json, CommonOptions.Verbose]).Where(parsed.GetValue)
            .Select(static option => option.Name);
        return CommandLine.RunAsync(SkeinCommand.Create(), [.. Translate(spec), .. output]);
    }

    /// <summary>Returns the arguments of the long form.</summary>
    internal static IEnumerable<string> Translate(JobSpec spec)
    {
        string[] known = [.. SimulateCommand.Options.Concat(CommonOptions.All).Select(static option => option.Name)];
        List<string> words = ["federated", "simulate", "--workload", spec.Workload ?? WorkloadChoice.Default];
        if (spec.Strategy != Federated) words.AddRange("--strategy", spec.Strategy![Algorithm.Length..]);
        if (spec.Epochs is { } rounds) words.AddRange("--rounds", $"{rounds}");
        JobSpec rest = spec with { Workload = null, Strategy = null, Epochs = null };
        foreach (JobOption option in JobOption.All.Where(option => option.ValueIn(rest) is not null))
        {
            words.AddRange(known.Contains(option.Name) ? option.ToArguments(rest) : throw Unsupported(option.Name));
        }

        foreach ((string name, string value) in spec.Federated ?? new Dictionary<string, string>())
        {
            Option option = Options.FirstOrDefault(option => option.Name == $"--{name}") ?? throw Unsupported($"--{name}");
            words.AddRange(option is Option<bool> && value == "true" ? [option.Name] : [option.Name, value]);
        }

        return words;
    }

    private static UsageException Unsupported(string name) =>
        new($"{name} is not supported by --strategy {Federated}: see skein federated simulate --help for the supported options");
}
