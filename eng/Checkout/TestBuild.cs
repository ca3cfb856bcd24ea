using System.Reflection.Metadata;
using System.Reflection.PortableExecutable;

namespace Skein.Checkout;

/// <summary>Builds the solution, or some of its test projects.</summary>
internal static class TestBuild
{
    public const string Solution = "Skein.slnx";

    // These run the most of Skein's code. The projects that CI also runs under Wine must not get code for Linux.
    private static readonly string[] Sharing =
    [
        TestParts.EndToEnd,
        "Skein.Cli.Tests", "Skein.Export.Tests", "Skein.Federated.Tests", "Skein.Training.Tests", "Skein.Workloads.Tests",
    ];

    // These take half of the analyzers' time, and find no bugs in a program that is not trimmed.
    private static readonly string[] NoStyleOrTrimming =
    [
        "-p:EnforceCodeStyleInBuild=false", "-p:EnableTrimAnalyzer=false", "-p:EnableAotAnalyzer=false",
        "-p:EnableSingleFileAnalyzer=false",
    ];

    /// <summary>Builds, and uses the assemblies that are already precompiled. Precompiling pays off only for the slower parts.</summary>
    /// <param name="targets">The solution, or folders of projects.</param>
    public static int Quick(params string[] targets)
    {
        foreach (string target in targets)
        {
            // One project's references mostly form a chain, so a second MSBuild process would only add the cost of its start.
            string[] processes = target == Solution ? [] : ["-maxcpucount:1"];
            int code = Build(QuickDotnet.Command(["build", target, .. processes]));
            if (code != 0) return code;
        }

        return 0;
    }

    /// <summary>Builds and precompiles.</summary>
    /// <param name="targets">The solution, or folders of projects.</param>
    public static int Precompiled(params string[] targets)
    {
        RequestPrecompiling();
        return Quick(targets);
    }

    /// <summary>Builds and precompiles, with the analyzers and nullable warnings of <c>dotnet build</c>.</summary>
    /// <param name="isSmoke">Whether to leave out the analyzers of code style and of trimming.</param>
    public static int Analyzed(bool isSmoke)
    {
        RequestPrecompiling();
        return Build(QuickDotnet.WithAnalyzers(["build", "-p:RestoreLockedMode=true", .. isSmoke ? NoStyleOrTrimming : []]));
    }

    private static void RequestPrecompiling()
    {
        Environment.CurrentDirectory = Repository.Root;
        Environment.SetEnvironmentVariable("PRECOMPILE_TESTS", "true");
    }

    private static int Build(Command command)
    {
        int code = command.Run();
        if (code == 0) SharePrecompiledAssemblies();
        return code;
    }

    // eng/Precompile.targets compiles them once, for the end-to-end tests. A project's next build restores its own copies.
    private static void SharePrecompiledAssemblies()
    {
        var precompiled = new DirectoryInfo("artifacts/precompiled/release");
        foreach (FileInfo assembly in precompiled.Exists ? precompiled.GetFiles("*.dll") : [])
        {
            if (ReadModuleId(assembly.FullName) is not { } id) continue;
            foreach (string project in Sharing)
            {
                string copy = Repository.PathOf($"artifacts/bin/{project}/release/{assembly.Name}");
                if (File.Exists(copy) && ReadModuleId(copy) == id) assembly.CopyTo(copy, overwrite: true);
            }
        }
    }

    /// <summary>Returns the hash of an assembly's code, which precompiling keeps; null if the file was not written to its end.</summary>
    private static Guid? ReadModuleId(string path)
    {
        try
        {
            using var image = new PEReader(File.OpenRead(path));
            MetadataReader metadata = image.GetMetadataReader();
            return metadata.GetGuid(metadata.GetModuleDefinition().Mvid);
        }
        catch (BadImageFormatException)
        {
            return null;
        }
    }
}
