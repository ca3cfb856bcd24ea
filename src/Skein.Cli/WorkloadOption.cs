using System.CommandLine;

namespace Skein.Cli;

/// <summary>The option that makes a user's workloads available to every command. No file can set it, because it runs code.</summary>
internal static class WorkloadOption
{
    public static Option<string[]> Assemblies { get; } = new("--workloads")
    {
        Description = "Load custom workloads from this .NET assembly, which runs its code; may be repeated",
        HelpName = "FILE",
        Recursive = true,
    };

    /// <summary>Registers the workloads of the assemblies on the command line.</summary>
    /// <exception cref="UsageException">An assembly cannot be loaded, or has no workload.</exception>
    public static void Load(ParseResult parsed)
    {
        foreach (string path in parsed.GetValue(Assemblies) ?? []) WorkloadAssembly.Load(path);
    }

    /// <summary>Returns the arguments that load the same assemblies in another process.</summary>
    public static IEnumerable<string> Arguments(ParseResult parsed) =>
        (parsed.GetValue(Assemblies) ?? []).SelectMany(static path => (string[])[Assemblies.Name, path]);
}
