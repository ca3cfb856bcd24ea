using System.IO.Compression;
using System.Xml.Linq;
using Skein.TestKit;
using Skein.Training.LibTorch;

namespace Skein.EndToEnd.Packages;

/// <summary>
/// A user who has run <c>./skein install</c>: a temporary home with the feed, the tool and the template, shared by all package tests.
/// </summary>
public sealed class PackageFeed : IDisposable
{
    // Differs from every version that the real package cache may have. Not a prerelease, for which packing has looser rules.
    public const string Version = "0.1.999";

    private const string TemplateProgram = "Mine";

    // MSBuild, the compilers and the trimmer run long enough to need optimized code, but not profiles. Numbers are hexadecimal.
    private static readonly (string, string?)[] BuildSettings =
    [
        ("DOTNET_TC_CallCountingDelayMs", null), ("DOTNET_TC_CallCountThreshold", "1000"), ("DOTNET_TieredPGO", "0"),
        ("DOTNET_gcServer", "0"), ("DOTNET_gcConcurrent", "0"), ("DOTNET_GCgen0size", "8000000"),
    ];

    private readonly string root = Directory.CreateTempSubdirectory("skein-packages-").FullName;
    private readonly Lazy<Task<string>> templateProgram;
    private readonly Lazy<Task<string>> otherPrograms;
    private readonly Lazy<Task> installed;

    public PackageFeed()
    {
        templateProgram = new(BuildTemplateProgramAsync);
        otherPrograms = new(BuildOtherProgramsAsync);
        installed = new(InstallFirstAsync);
        Home = MakeFolder("home");
        Scenarios = new(this);
    }

    /// <summary>The checkout's <c>./skein</c>.</summary>
    public static string Script => Repository.PathOf("skein");

    /// <summary>The real package folder that has LibTorch.</summary>
    public static string LibTorchCache => Caches.First(static cache => LibTorchPackage.FindIn(cache) is not null);

    /// <summary>The installation, which starts when the first test asks for it.</summary>
    public Task Installed => installed.Value;

    public string Home { get; }

    /// <summary>The feed's folder.</summary>
    public string Folder => Path.Combine(Home, ".local", "share", "skein", "feed");

    /// <summary>The installed <c>skein</c> program.</summary>
    public string Tool => Path.Combine(Home, ".dotnet", "tools", "skein");

    internal ToolScenarios Scenarios { get; }

    // The real user's package folders, which the temporary home only reads.
    private static string[] Caches =>
        $"{LibTorchPackage.Cache};{Environment.GetEnvironmentVariable("NUGET_FALLBACK_PACKAGES")}"
            .Split(';', StringSplitOptions.RemoveEmptyEntries);

    private IEnumerable<(string Name, string? Value)> UserEnvironment =>
    [
        // The variables that dotnet test sets for its own processes would misdirect another build.
        .. Environment.GetEnvironmentVariables().Keys.Cast<string>()
            .Where(static name => name.StartsWith("MSBuild", StringComparison.OrdinalIgnoreCase))
            .Select(static name => (name, (string?)null)),
        ("HOME", Home), ("DOTNET_CLI_HOME", null), ("XDG_CACHE_HOME", null), ("XDG_DATA_HOME", null), ("NUGET_PACKAGES", null),
        ("NUGET_FALLBACK_PACKAGES", string.Join(';', Caches)),
        ("DOTNET_CLI_TELEMETRY_OPTOUT", "1"), ("DOTNET_NOLOGO", "1"), ("DOTNET_GENERATE_ASPNET_CERTIFICATE", "false"),
        ("DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE", "true"), ("MSBUILDDISABLENODEREUSE", "1"),
        // Properties of every build. Without the links, each program would copy LibTorch's 500 MB.
        ("CreateHardLinksForCopyLocalIfPossible", "true"), ("RunAnalyzers", "false"), ("NuGetAudit", "false"),
    ];

    public void Dispose() => Directory.Delete(root, recursive: true);

    /// <summary>The package's description.</summary>
    public static XElement Metadata(string path)
    {
        using var package = ZipFile.OpenRead(path);
        using var nuspec = package.Entries.Single(entry => entry.FullName.EndsWith(".nuspec", StringComparison.Ordinal)).Open();
        return XDocument.Load(nuspec).Root!.Elements().Single();
    }

    /// <summary>The folder of a program that references packages, which is to be built as the <paramref name="properties"/> say.</summary>
    public async Task<string> WriteProgramAsync(
        string name, string source, string properties = "", params (string Id, string Version)[] packages)
    {
        string folder = Directory.CreateDirectory(Path.Combine(root, name)).FullName;
        bool isFSharp = source.Contains("[<EntryPoint>]", StringComparison.Ordinal);
        string language = isFSharp ? "fs" : "cs";
        await File.WriteAllTextAsync(Path.Combine(folder, $"Program.{language}"), source);
        await File.WriteAllTextAsync(Path.Combine(folder, $"{name}.{language}proj"), $"""
            <Project Sdk="Microsoft.NET.Sdk">
              <PropertyGroup>{properties}</PropertyGroup>
              <ItemGroup>
                {(isFSharp ? "<Compile Include=\"Program.fs\" />" : "")}
                {string.Concat(packages.Select(package => $"<PackageReference Include=\"{package.Id}\" Version=\"{package.Version}\" />"))}
              </ItemGroup>
            </Project>
            """);
        return folder;
    }

    /// <summary>
    /// Returns the program of a sample, built with packages in place of the checkout's sources, one of <see cref="SmallPrograms"/>, or
    /// the template's, which is named Mine. That one is built alone, because only long tests need the others.
    /// </summary>
    public async Task<string> ProgramAsync(string name)
    {
        string artifacts = await (name == TemplateProgram ? templateProgram : otherPrograms).Value;
        return Path.Combine(artifacts, "bin", name, "release", $"{name}.dll");
    }

    /// <summary>Writes a solution of these projects into an empty folder, and returns its path.</summary>
    public string WriteSolution(string name, IEnumerable<string> projects)
    {
        string solution = Path.Combine(MakeFolder(name), $"{name}.slnx");
        new XElement("Solution", projects.Select(static path => new XElement("Project", new XAttribute("Path", path)))).Save(solution);
        return solution;
    }

    /// <summary>Creates a folder outside the checkout.</summary>
    public string MakeFolder(string name) => Directory.CreateDirectory(Path.Combine(root, name)).FullName;

    /// <summary>Runs <c>./skein install</c>, which must succeed.</summary>
    public async Task InstallAsync((string Name, string? Value)[] environment, string option)
    {
        (int code, string[] output, string[] errors) =
            await RunAsync(Script, root, [("PackageVersion", Version), .. environment], "install", option);
        Assert.True(code == 0, string.Join('\n', output.Concat(errors)));
    }

    /// <summary>Returns the output of a dotnet command, which must succeed.</summary>
    public async Task<string[]> DotnetAsync(string folder, (string Name, string? Value)[] environment, params string[] arguments)
    {
        (int code, string[] output, string[] errors) = await RunAsync("dotnet", folder, environment, arguments);
        Assert.True(code == 0, $"dotnet {string.Join(' ', arguments)}: {code}\n{string.Join('\n', output.Concat(errors))}");
        return output;
    }

    /// <summary>Runs a program as this user, to its end.</summary>
    public async Task<(int ExitCode, string[] Output, string[] Errors)> RunAsync(
        string program, string folder, (string Name, string? Value)[] environment, params string[] arguments)
    {
        await using SkeinProcess process = Start(program, folder, environment, arguments);
        return (await process.ExitAsync(TimeSpan.FromMinutes(10)), process.Output, process.Errors);
    }

    internal SkeinProcess Start(string program, string folder, (string Name, string? Value)[] environment, params string[] arguments)
    {
        (string, string?)[] settings = arguments is ["build" or "publish" or "install", ..] ? BuildSettings : [];
        return SkeinProcess.StartIn(folder, program, [.. UserEnvironment, .. settings, .. environment], arguments);
    }

    private async Task InstallFirstAsync()
    {
        await InstallAsync([], "--no-build");
        OfferOtherLibTorch("2.9.9");
        await File.WriteAllTextAsync(Path.Combine(root, "Directory.Build.props"), """
            <Project>
              <PropertyGroup>
                <TargetFramework>net11.0</TargetFramework>
                <OutputType>Exe</OutputType>
                <ImplicitUsings>enable</ImplicitUsings>
              </PropertyGroup>
            </Project>
            """);
    }

    /// <summary>A package like LibTorch's in that version, without its content.</summary>
    private void OfferOtherLibTorch(string version)
    {
        const string name = "libtorch-cpu-linux-x64";
        using ZipArchive package = ZipFile.Open(Path.Combine(Folder, $"{name}.{version}.nupkg"), ZipArchiveMode.Create);
        using (var nuspec = new StreamWriter(package.CreateEntry($"{name}.nuspec").Open()))
        {
            nuspec.Write(
                $"<package><metadata><id>{name}</id><version>{version}</version><authors>tests</authors>" +
                "<description>tests</description></metadata></package>");
        }

        using Stream library = package.CreateEntry("runtimes/linux-x64/native/libtorch_cpu.so").Open();
        library.WriteByte(0);
    }

    private static string FindProject(string folder) => Directory.GetFiles(folder, "*proj").Single();

    private async Task<string> BuildTemplateProgramAsync()
    {
        string template = MakeFolder(TemplateProgram);
        await DotnetAsync(template, [], "new", "skein-train", "--no-update-check");
        return await BuildAsync(WriteSolution("template-program", [FindProject(template)]));
    }

    private async Task<string> BuildOtherProgramsAsync()
    {
        string[] small = await Task.WhenAll(
            SmallPrograms.All.Select(program => WriteProgramAsync(program.Name, program.Source, program.Properties, program.Packages)));
        string[] samples = Directory.GetFiles(Repository.PathOf("samples"), "*.csproj", SearchOption.AllDirectories);
        return await BuildAsync(WriteSolution("other-programs", samples.Concat(small.Select(FindProject))));
    }

    /// <returns>The folder of the build's output.</returns>
    private async Task<string> BuildAsync(string solution)
    {
        string artifacts = Path.GetDirectoryName(solution)!;
        await DotnetAsync(
            artifacts, [], "build", solution, "-c", "Release", "-v", "q", "-m:1",
            $"-p:SkeinVersion={Version}", $"-p:ArtifactsPath={artifacts}");
        return artifacts;
    }
}
