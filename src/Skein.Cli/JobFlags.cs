using System.CommandLine;
using Skein.Jobs.Specification;

namespace Skein.Cli;

/// <summary>Exposes the options of a <see cref="JobSpec"/> as command-line flags, for every command that has some of them.</summary>
internal static class JobFlags
{
    private static readonly Dictionary<JobOption, Option> Flags =
        JobOption.Flags.ToDictionary(static option => option, static option => Create(option, option.Description));

    private static readonly Dictionary<JobOption, Option> FederatedFlags = JobOption.Flags
        .Where(static option => option.Declared.FederatedHelp is not null)
        .ToDictionary(static option => option, static option => Create(option, option.Declared.FederatedHelp!));

    public static Option Get(string name) => Flags[JobOption.Get(name)];

    public static Option<T> Get<T>(string name) => (Option<T>)Get(name);

    /// <summary>Returns an option's flag with the description that it has in <c>skein federated</c>.</summary>
    public static Option Federated(string name) => FederatedFlags.GetValueOrDefault(JobOption.Get(name)) ?? Get(name);

    public static IReadOnlyList<Option> Named(params IEnumerable<string> names) => [.. names.Select(Get)];

    /// <summary>Returns <paramref name="spec"/>, or an empty specification, overridden by the flags on the command line.</summary>
    public static JobSpec Read(ParseResult parsed, JobSpec? spec = null)
    {
        spec ??= new JobSpec();
        // They are two names for one setting of a federation, so either flag overrides both keys.
        if (Named("--epochs", "--rounds").Any(parsed.IsWritten)) spec = spec with { Epochs = null, Rounds = null };
        foreach ((JobOption option, Option flag) in Flags.Concat(FederatedFlags))
        {
            if (parsed.GetResult(flag) is not { Implicit: false } written) continue;
            spec = spec.With(option.Name, option.ValueIsOptional && written.Tokens is [] ? "" : written.GetValueOrDefault<object?>());
        }

        return spec;
    }

    /// <summary>Returns the specification that a parent process or <c>skein submit</c> has passed to this one, or null.</summary>
    public static JobSpec? Inherited() => ReadVariable(JobSpec.Variable) ?? ReadVariable(JobSpec.StoredVariable);

    private static JobSpec? ReadVariable(string name) =>
        Environment.GetEnvironmentVariable(name) is { Length: > 0 } text ? JobFile.Parse(text, name) : null;

    private static Option Create(JobOption option, string description)
    {
        if (CommonOptions.All.FirstOrDefault(common => common.Name == option.Name) is { } shared) return shared;
        Option flag = Type.GetTypeCode(option.ValueType) switch
        {
            TypeCode.Boolean => new Option<bool>(option.Name),
            TypeCode.Int32 when option.CountsWorkers => new Option<string?>(option.Name),
            TypeCode.Int32 => new Option<int?>(option.Name),
            TypeCode.Int64 => new Option<long?>(option.Name),
            TypeCode.Single => new Option<float>(option.Name),
            TypeCode.Double => new Option<double?>(option.Name),
            TypeCode.String when !option.Declared.JoinsValues => new Option<string?>(option.Name),
            _ => new Option<string[]>(option.Name),
        };
        (flag.HelpName, flag.Description) = (option.ValueName, description);
        if (option.ValueIsOptional) flag.Arity = ArgumentArity.ZeroOrOne;
        return flag;
    }
}
