using System.Diagnostics;
using System.Runtime.InteropServices;
using System.Text.RegularExpressions;
using System.Xml.Linq;

namespace Skein.Checkout;

/// <summary>Installs this checkout for the current user: a local NuGet feed, the <c>skein</c> tool and the project template.</summary>
/// <remarks>
/// On x64 Linux, the installed tool is precompiled to start faster. That code runs only on x64 Linux, so the tool cannot be copied to
/// another kind of system. <c>eng/pack-release</c> builds a package of the tool for other systems.
/// </remarks>
/// <param name="user">Where to install.</param>
/// <param name="work">A temporary folder, away from any <c>nuget.config</c> or <c>global.json</c> of the caller's project.</param>
internal sealed class Installation(UserFolders user, string work)
{
    private const string Source = "skein-local";

    private const string Usage = $$"""
        Usage: ./skein install [--no-build | --uninstall]

        Packs Skein into the local NuGet feed ${XDG_DATA_HOME:-~/.local/share}/skein/feed (on Windows,
        %LOCALAPPDATA%\skein\feed), registers the feed as the source {{Source}}, and installs the skein
        tool and the skein-train template. Run it again to update.

          --no-build    Pack the existing Release build
          --uninstall   Remove the feed, its cached packages, the tool and the template
        """;

    private static readonly TimeSpan ProgressInterval = TimeSpan.FromSeconds(3);
    private static readonly TimeSpan MaxSilence = TimeSpan.FromMinutes(1);

    private readonly Stopwatch clock = Stopwatch.StartNew();

    private bool IsRegistered =>
        File.Exists(user.Config) && File.ReadAllText(user.Config).Contains($"key=\"{Source}\"", StringComparison.Ordinal);

    public static int Run(string[] arguments)
    {
        if (arguments is ["-h" or "--help"])
        {
            Console.WriteLine(Usage);
            return 0;
        }

        if (arguments is not ([] or ["--no-build" or "--uninstall"]))
        {
            throw new ScriptException(
                $"install takes --no-build or --uninstall, not '{string.Join(' ', arguments)}'; see ./skein install --help",
                ScriptException.BadUsage);
        }

        UserFolders user = UserFolders.Find();
        // First, because every restore fails while a registered feed is missing.
        Directory.CreateDirectory(user.Feed);
        Environment.SetEnvironmentVariable("DOTNET_CLI_UI_LANGUAGE", "en");
        string work = Directory.CreateTempSubdirectory("skein-install-").FullName;
        using var interrupt = PosixSignalRegistration.Create(PosixSignal.SIGINT, _ => Discard(work));
        using var terminate = PosixSignalRegistration.Create(PosixSignal.SIGTERM, _ => Discard(work));
        try
        {
            var installation = new Installation(user, work);
            if (arguments is ["--uninstall"]) installation.Uninstall();
            else installation.Install(arguments);
            return 0;
        }
        finally
        {
            Discard(work);
        }
    }

    private static void Discard(string work)
    {
        try
        {
            Directory.Delete(work, recursive: true);
        }
        catch (IOException)
        {
            // Already deleted, or on Windows still a build server's working directory. The system cleans its temporary folder.
        }
    }

    private void Install(string[] packOptions)
    {
        if (packOptions is [])
        {
            Report($"building {Repository.PathOf("src")}");
            // Reports a missing network or a compile error in a few lines.
            CommandBuild.Update();
        }

        string packed = Pack(packOptions), template = Path.GetFileName(Directory.GetFiles(packed, "Skein.Templates.*.nupkg").Single());
        string version = Path.GetFileNameWithoutExtension(template)["Skein.Templates.".Length..];
        // Packages of other versions stay in the feed, for the projects that reference them.
        foreach (FileInfo file in new DirectoryInfo(packed).GetFiles()) file.CopyTo(Path.Combine(user.Feed, file.Name), overwrite: true);
        Report($"registering the feed {user.Feed}");
        Evict(Directory.GetFiles(packed, "*.nupkg"));
        Register();
        Report("installing the tool and the template");
        RemoveToolAndTemplate();
        Dotnet("tool", "install", "--global", "Skein.Cli", "--version", version, "--source", user.Feed).Require("install the skein tool");
        Dotnet("new", "install", Path.Combine(user.Feed, template)).Require("install the template");

        Console.WriteLine($"Installed Skein {version}:");
        Console.WriteLine($"  tool      {user.Tool}");
        Console.WriteLine("  template  dotnet new skein-train");
        Console.WriteLine($"  packages  {user.Feed} (NuGet source {Source})");
        AdviseOnEnvironment();
    }

    private void Uninstall()
    {
        RemoveToolAndTemplate();
        if (IsRegistered)
        {
            Dotnet("nuget", "remove", "source", Source, "--configfile", user.Config)
                .Require($"remove the source {Source} from {user.Config}");
        }

        Evict(Directory.GetFiles(user.Feed, "Skein.*.nupkg"));
        foreach (string package in Directory.GetFiles(user.Feed, "Skein.*nupkg")) File.Delete(package);
        foreach (string folder in (string[])[user.Feed, Path.GetDirectoryName(user.Feed)!])
        {
            if (Directory.GetFileSystemEntries(folder).Length == 0) Directory.Delete(folder);
        }

        Console.WriteLine($"Removed the skein tool, the template and the NuGet source {Source}.");
    }

    /// <returns>The folder of the new packages.</returns>
    private string Pack(string[] options)
    {
        string artifacts = Repository.PathOf("artifacts"), sources = Repository.PathOf("src");
        string solution = Path.Combine(artifacts, "packages.slnx"), packed = Path.Combine(work, "feed");
        XElement[] projects =
        [
            .. Directory.GetDirectories(sources).Order(StringComparer.Ordinal)
                .SelectMany(static folder => Directory.GetFiles(folder, "*.csproj"))
                .Select(path => new XElement("Project", new XAttribute("Path", Path.GetRelativePath(artifacts, path)))),
        ];
        File.WriteAllText(solution, new XElement("Solution", projects).ToString());
        Command pack = QuickDotnet.Command(["pack", solution, "-o", packed, "-p:NuGetAudit=false", .. options]);
        Directory.CreateDirectory(packed);
        Report($"packing {projects.Length} packages");
        Task<string[]> packing = Task.Run(() => (pack with { Folder = Repository.Root }).Require($"pack {sources}"));
        var silence = Stopwatch.StartNew();
        for (int shown = 0; Task.WaitAny([packing], ProgressInterval) < 0;)
        {
            int done = Directory.GetFiles(packed, "*.nupkg").Length;
            // Precompiling one package can take minutes.
            if (done == shown && silence.Elapsed < MaxSilence) continue;
            shown = done;
            silence.Restart();
            Report($"packed {done} of {projects.Length}; compiling the others");
        }

        string output = string.Join('\n', packing.GetAwaiter().GetResult());
        Match warning = Regex.Match(output, @"warning SKEIN004: (.*?) \[");
        if (warning.Success) Console.Error.WriteLine($"skein: {warning.Groups[1]}");
        return packed;
    }

    // NuGet never reads a feed for a version that is in its cache, so the cached copies of the feed's packages have to go.
    private void Evict(string[] packages)
    {
        const string Label = "global-packages: ";
        string cache = Dotnet("nuget", "locals", "global-packages", "--list").Require("find NuGet's package cache")
            .FirstOrDefault(static line => line.StartsWith(Label, StringComparison.Ordinal))?[Label.Length..]
            ?? throw new ScriptException("dotnet nuget locals global-packages --list did not name NuGet's package cache");
        foreach (string package in packages)
        {
            Match parts = Regex.Match(Path.GetFileNameWithoutExtension(package).ToLowerInvariant(), @"^(.+?)\.(\d.*)$");
            string cached = Path.Combine(cache, parts.Groups[1].Value, parts.Groups[2].Value);
            if (parts.Success && Directory.Exists(cached)) Directory.Delete(cached, recursive: true);
        }
    }

    private void Register()
    {
        if (IsRegistered)
        {
            Dotnet("nuget", "update", "source", Source, "--source", user.Feed, "--configfile", user.Config)
                .Require($"update the source {Source} in {user.Config}");
            return;
        }

        // NuGet creates the user's configuration file when it first reads it.
        Dotnet("nuget", "list", "source").Require($"read {user.Config}");
        Dotnet("nuget", "add", "source", user.Feed, "--name", Source, "--configfile", user.Config)
            .Require($"add the source {Source} to {user.Config}");
    }

    // Neither dotnet tool nor dotnet new replaces an installed package by another of the same version.
    private void RemoveToolAndTemplate()
    {
        if (Dotnet("tool", "list", "--global", "skein.cli").Capture().ExitCode == 0)
        {
            Dotnet("tool", "uninstall", "--global", "Skein.Cli").Require("uninstall the skein tool");
        }

        // Fails if the template is not installed.
        Dotnet("new", "uninstall", "Skein.Templates").Capture();
    }

    private void AdviseOnEnvironment()
    {
        string tools = Path.GetDirectoryName(user.Tool)!, path = Environment.GetEnvironmentVariable("PATH") ?? "";
        if (!path.Split(Path.PathSeparator).Select(Path.TrimEndingDirectorySeparator).Contains(tools))
        {
            Console.WriteLine($"Add the tool to your PATH: {user.SetVariable("PATH", $"{user.PathVariable}{Path.PathSeparator}{tools}")}");
        }

        if (new Command(user.Tool, "--version").Capture().ExitCode == 0) return;
        string dotnet = Path.GetDirectoryName(Environment.ProcessPath)!;
        Console.WriteLine($"The tool cannot find .NET without: {user.SetVariable("DOTNET_ROOT", dotnet)}");
    }

    private void Report(string step) => Console.Error.WriteLine($"skein: [{clock.Elapsed.TotalSeconds,3:0} s] {step}");

    private Command Dotnet(params string[] arguments) => new("dotnet", arguments) { Folder = work };
}
