using System.Diagnostics;

namespace Skein.Checkout;

/// <summary>Builds the solution for the tests.</summary>
internal static class TestBuild
{
    // These run the most of Skein's code. The projects that also run under Wine must not get code for Linux.
    private static readonly string[] Sharing =
        ["Skein.Cli.Tests", "Skein.Export.Tests", "Skein.Federated.Tests", "Skein.Training.Tests", "Skein.Workloads.Tests"];

    /// <summary>Builds without precompiling, which pays off only for the many processes of the slower parts.</summary>
    public static int Quick() => QuickDotnet.Command("build", "-p:SkipsNet8=true").Run();

    /// <summary>Builds and precompiles.</summary>
    /// <param name="analyzes">Whether to do all that <c>dotnet build</c> does: analyzers, nullable warnings and .NET 8.</param>
    public static int Precompiled(bool analyzes)
    {
        Environment.CurrentDirectory = Repository.Root;
        Environment.SetEnvironmentVariable("PRECOMPILE_TESTS", "true");
        int code = analyzes ? QuickDotnet.WithAnalyzers("build", "-p:RestoreLockedMode=true").Run() : Quick();
        if (code == 0) SharePrecompiledAssemblies();
        return code;
    }

    // eng/Precompile.targets compiles them once, for the end-to-end tests. A project's next build restores its own copies.
    private static void SharePrecompiledAssemblies()
    {
        var precompiled = new DirectoryInfo("artifacts/precompiled/release");
        foreach (FileInfo assembly in precompiled.Exists ? precompiled.GetFiles("*.dll") : [])
        {
            string source = PathOf(TestParts.EndToEnd, assembly.Name);
            foreach (string copy in Sharing.Select(project => PathOf(project, assembly.Name)))
            {
                if (VersionOf(copy) is { } version && version == VersionOf(source)) File.Copy(source, copy, overwrite: true);
            }
        }

        static string PathOf(string project, string file) => Repository.PathOf($"artifacts/bin/{project}/release/{file}");
        static string? VersionOf(string path) => File.Exists(path) ? FileVersionInfo.GetVersionInfo(path).FileVersion : null;
    }
}
