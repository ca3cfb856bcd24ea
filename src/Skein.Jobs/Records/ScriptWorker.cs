using System.Reflection;
using System.Security.Cryptography;
using System.Text;
using System.Text.Json.Nodes;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Records;

/// <summary>
/// Starts a <see cref="ProgramWorker"/> for an F# script. The worker does not run the script, which is what loads the packages. It gets
/// them as a built program does, from a <c>deps.json</c> file that is written here.
/// </summary>
internal static class ScriptWorker
{
    private const string Target = "script";

    /// <summary>Returns the arguments of <c>dotnet</c> that start <paramref name="entry"/> with the script's packages.</summary>
    public static string[] CreateArguments(Assembly entry)
    {
        DirectoryInfo[] packages = [.. ScriptPackages.ListPackages()];
        string dependencies = Store("worker.deps.json", DescribePackages(packages));
        string settings = Store("worker.runtimeconfig.json", DescribeRuntime());
        IEnumerable<string> caches = packages.Select(static package => package.Parent!.Parent!.FullName).Distinct();
        return
        [
            "exec", "--depsfile", dependencies, "--runtimeconfig", settings,
            .. caches.SelectMany(static cache => (string[])["--additionalprobingpath", cache]), entry.Location,
        ];
    }

    private static JsonObject DescribeRuntime()
    {
        var framework = new JsonObject { ["name"] = "Microsoft.AspNetCore.App", ["version"] = $"{Environment.Version.ToString(2)}.0" };
        return new() { ["runtimeOptions"] = new JsonObject { ["framework"] = framework } };
    }

    private static JsonObject DescribePackages(DirectoryInfo[] packages)
    {
        JsonObject assets = [];
        JsonObject libraries = [];
        FileInfo[] native = [.. ScriptPackages.NativeFolders.SelectMany(static folder => folder.GetFiles())];
        foreach (DirectoryInfo package in packages)
        {
            string name = $"{package.Parent!.Name}/{package.Name}";
            libraries[name] = new JsonObject { ["type"] = "package", ["sha512"] = "", ["path"] = name };
            assets[name] = new JsonObject
            {
                ["runtime"] = ListFilesIn(package, LocateAssemblies(package)),
                ["native"] = ListFilesIn(package, native.Select(static file => file.FullName)),
            };
        }

        return new()
        {
            ["runtimeTarget"] = new JsonObject { ["name"] = Target },
            ["targets"] = new JsonObject { [Target] = assets },
            ["libraries"] = libraries,
        };
    }

    private static JsonObject ListFilesIn(DirectoryInfo package, IEnumerable<string> paths)
    {
        JsonObject files = [];
        string prefix = package.FullName + Path.DirectorySeparatorChar;
        foreach (string path in paths.Where(path => path.StartsWith(prefix, StringComparison.Ordinal)))
        {
            files[Path.GetRelativePath(package.FullName, path).Replace('\\', '/')] = new JsonObject();
        }

        return files;
    }

    // A package has assemblies for several frameworks. Loading one by its name shows which of them the script uses.
    private static IEnumerable<string> LocateAssemblies(DirectoryInfo package) => package.GetDirectories("lib")
        .SelectMany(static lib => lib.GetDirectories())
        .SelectMany(static framework => framework.GetFiles("*.dll"))
        .Select(static file => Path.GetFileNameWithoutExtension(file.Name))
        .Distinct()
        .Select(Locate)
        .OfType<string>();

    private static string? Locate(string assembly)
    {
        try
        {
            return Assembly.Load(assembly).Location;
        }
        catch (Exception error) when (error is IOException or BadImageFormatException)
        {
            // It is only for another framework.
            return null;
        }
    }

    private static string Store(string name, JsonObject json)
    {
        byte[] content = Encoding.UTF8.GetBytes(json.ToJsonString());
        string path = UserCache.PathOf("scripts", Convert.ToHexStringLower(SHA256.HashData(content)), name);
        DurableFile.WriteOnce(path, content);
        return path;
    }
}
