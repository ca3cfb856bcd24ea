using System.Reflection;
using System.Runtime.InteropServices;
using System.Runtime.Loader;

namespace Skein.Training.LibTorch;

/// <summary>The packages of an F# script, which <c>#r "nuget: ..."</c> leaves in NuGet's folders. Thread-safe.</summary>
/// <remarks>
/// The runtime knows nothing of them. F# Interactive loads their assemblies on demand, and appends their folders to <c>PATH</c> on every
/// system. It has chosen the versions, and the native libraries that suit this system.
/// </remarks>
internal static class ScriptPackages
{
    private const string WebFramework = "Microsoft.AspNetCore.App";

    /// <summary>Whether a script has loaded Skein. A program that it starts inherits <c>PATH</c>, but has its own Skein.</summary>
    public static bool IsScript { get; } =
        !$"{AppContext.GetData("TRUSTED_PLATFORM_ASSEMBLIES")}".Contains("Skein.Core.dll", StringComparison.Ordinal)
        && ListPackages().Any(static package => package.Parent?.Name == "skein.core");

    /// <summary>The folders of the script's native libraries, as <c>PACKAGE/runtimes/RID/native</c>; none in a program.</summary>
    public static IEnumerable<DirectoryInfo> NativeFolders => IsScript
        ? ListPath().Where(static folder => folder.Name == "native" && IsPackage(folder.Parent?.Parent?.Parent))
        : [];

    /// <summary>Returns the folders of the script's packages, as <c>CACHE/ID/VERSION</c>.</summary>
    public static IEnumerable<DirectoryInfo> ListPackages() => ListPath().Where(IsPackage);

    /// <summary>
    /// Lets a script load the assemblies of ASP.NET Core. F# Interactive runs without that framework, and once a package needs it, also
    /// drops the packages that the framework replaces, such as the logging abstractions.
    /// </summary>
    public static void ResolveWebFramework()
    {
        if (IsScript) AssemblyLoadContext.Default.Resolving += LoadFromWebFramework;
    }

    private static Assembly? LoadFromWebFramework(AssemblyLoadContext context, AssemblyName name)
    {
        // The SDK installs both frameworks side by side, in the same version.
        var runtime = new DirectoryInfo(RuntimeEnvironment.GetRuntimeDirectory());
        string path = Path.GetFullPath(Path.Combine(runtime.FullName, "..", "..", WebFramework, runtime.Name, $"{name.Name}.dll"));
        return File.Exists(path) ? context.LoadFromAssemblyPath(path) : null;
    }

    private static IEnumerable<DirectoryInfo> ListPath() => $"{Environment.GetEnvironmentVariable("PATH")}".Split(Path.PathSeparator)
        .Where(Directory.Exists).Select(Path.TrimEndingDirectorySeparator).Distinct().Select(static path => new DirectoryInfo(path));

    private static bool IsPackage(DirectoryInfo? folder) =>
        folder is not null && File.Exists(Path.Join(folder.FullName, ".nupkg.metadata"));
}
