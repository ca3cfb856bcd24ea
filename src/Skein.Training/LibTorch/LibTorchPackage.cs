using System.Runtime.InteropServices;
using System.Text;
using Skein.Core.Files;
using Skein.Training.LibTorch.Platforms;

namespace Skein.Training.LibTorch;

/// <summary>Locates the NuGet package that provides LibTorch for this platform, in the version that TorchSharp was built for.</summary>
internal static class LibTorchPackage
{
    /// <summary>The LibTorch version that TorchSharp was built for.</summary>
    public const string Version = "2.10.0";

    private const string LocationFile = "libtorch-location";

    /// <summary>
    /// The package's name, such as <c>libtorch-cpu-linux-x64</c>; null if LibTorch has no package for this platform.
    /// </summary>
    public static string? Name { get; } = NativePlatform.Current.PackageRuntime is { } runtime ? $"libtorch-cpu-{runtime}" : null;

    /// <summary>
    /// The <c>dotnet add package</c> command that installs LibTorch in a project, or an explanation if this platform has no package.
    /// </summary>
    public static string Remedy => Name switch
    {
        null => $"LibTorch is not available for {RuntimeInformation.RuntimeIdentifier}: use x64 Linux or Windows, or an ARM Mac",
        _ when ScriptPackages.IsScript => $"add #r \"nuget: {Name}, {Version}\" to the script",
        _ => $"dotnet add package {Name} --version {Version}",
    };

    /// <summary>
    /// The user's NuGet package cache: <c>NUGET_PACKAGES</c>, or <c>~/.nuget/packages</c>. Null if the user has no home directory.
    /// </summary>
    public static string? Cache
    {
        get
        {
            if (Environment.GetEnvironmentVariable("NUGET_PACKAGES") is { Length: > 0 } given) return given;
            string home = Environment.GetFolderPath(Environment.SpecialFolder.UserProfile);
            return home.Length == 0 ? null : Path.Combine(home, ".nuget", "packages");
        }
    }

    /// <summary>The folder to download the package to: <see cref="Cache"/> if it is writable, otherwise one in Skein's cache.</summary>
    /// <exception cref="IOException">No cache folder is writable.</exception>
    public static string WritableCache => Cache is { } cache && UserCache.CanWrite(cache) ? cache : UserCache.PathOf("packages");

    /// <summary>Returns the folder of LibTorch's libraries in a package cache, or null if the package is missing or incomplete.</summary>
    /// <param name="cache">A NuGet package cache or fallback folder.</param>
    public static string? FindIn(string? cache)
    {
        if (cache is null || Name is not { } name) return null;
        string package = Path.Combine(cache, name, Version);
        // The last file that NuGet writes.
        if (!File.Exists(Path.Combine(package, ".nupkg.metadata"))) return null;
        string folder = Path.Combine(package, "runtimes", name["libtorch-cpu-".Length..], "native");
        return Directory.Exists(folder) ? folder : null;
    }

    /// <summary>
    /// Returns the folder of LibTorch's libraries from the first place that has the package: the user's package cache, the folders in
    /// <c>NUGET_FALLBACK_PACKAGES</c>, Skein's cache, then the folder that was passed to <see cref="Remember"/>.
    /// </summary>
    internal static string? Find() =>
        FindIn(Cache) ?? FallbackFolders.Select(FindIn).FirstOrDefault(static folder => folder is not null)
        ?? FindIn(UserCache.Find("packages")) ?? FindIn(UserCache.Find(LocationFile) is { } file ? File.ReadAllText(file) : null);

    /// <summary>
    /// Records a package folder that only a <c>nuget.config</c> names, so that other processes find the package without asking NuGet.
    /// </summary>
    internal static void Remember(string cache) =>
        DurableFile.Write(UserCache.PathOf(LocationFile), file => file.Write(Encoding.UTF8.GetBytes(cache)));

    // NuGet separates them with semicolons on every system.
    private static string[] FallbackFolders => (Environment.GetEnvironmentVariable("NUGET_FALLBACK_PACKAGES") ?? "")
        .Split(';', StringSplitOptions.RemoveEmptyEntries | StringSplitOptions.TrimEntries);
}
