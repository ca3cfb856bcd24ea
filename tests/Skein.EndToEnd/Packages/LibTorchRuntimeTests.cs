using System.IO.Compression;
using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.TestKit;
using static Skein.EndToEnd.Packages.SmallPrograms;

namespace Skein.EndToEnd.Packages;

/// <summary>
/// Which LibTorch a program or an image gets when it is published on another system. The packages are empty but for Skein's targets, and
/// the builds stop before they would compile anything or contact a registry.
/// </summary>
[Trait("Platform", "Linux")]
public sealed partial class LibTorchRuntimeTests : IDisposable
{
    private const string Program = "SkeinCheckLibTorch", Image = "ComputeContainerConfig";
    private const string Mac = "osx-arm64", Windows = "win-x64", Linux = "linux-x64";

    private readonly string root = Directory.CreateTempSubdirectory("skein-runtimes-").FullName;
    private readonly string project;

    public LibTorchRuntimeTests()
    {
        project = Path.Combine(Directory.CreateDirectory(Path.Combine(root, "Train")).FullName, "Train.csproj");
        Directory.CreateDirectory(Path.Combine(root, "feed"));
        File.WriteAllText(Path.Combine(root, "nuget.config"), """
            <configuration>
              <packageSources><clear /><add key="feed" value="feed" /></packageSources>
            </configuration>
            """);
        string targets = File.ReadAllText(Repository.PathOf("src/Skein.Training/buildTransitive/Skein.Training.targets"));
        Offer("Skein.Training", PackageFeed.Version, "buildTransitive/Skein.Training.targets", targets);
        Offer("Skein.Workloads", PackageFeed.Version, "lib/net11.0/_._");
        foreach (string runtime in (string[])[Mac, Windows, Linux])
        {
            Offer($"libtorch-cpu-{runtime}", LibTorchVersion, $"runtimes/{runtime}/native/torch_cpu");
        }
    }

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Fact]
    public async Task The_templates_image_is_refused_on_a_Mac_until_it_is_published_for_Linux()
    {
        WriteTemplate();

        string error = await RefusalAsync(Mac, Image);

        Assert.Matches("SKEIN006: .*: publish with -r linux-x64 ", error);
        Assert.Equal([LibTorch], await ResolveAsync(Mac, Image, Linux));
    }

    [Theory]
    [InlineData(Image, "", "SKEIN006")]
    [InlineData(Program, Linux, "SKEIN001")]
    public async Task A_project_with_only_Windows_LibTorch_is_told_to_add_that_of_Linux(string target, string runtime, string code)
    {
        WriteProject(Windows);

        string error = await RefusalAsync(Windows, target, runtime);

        Assert.Contains(code, error);
        (int exitCode, string output) = await DotnetAsync(AddPackageCommand().Match(error).Value.Split(' '));
        Assert.True(exitCode == 0, output);
        Assert.Equal([LibTorch], await ResolveAsync(Windows, target, Linux));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task An_image_with_the_LibTorch_of_Linux_is_for_x64_even_on_Apple_silicon()
    {
        WriteProject(Mac, Linux);

        (int code, string output) = await BuildAsync(Mac, Image, "-getProperty:ContainerRuntimeIdentifier");

        Assert.Equal((0, Linux), (code, output));
    }

    [Theory]
    [InlineData("RuntimeIdentifier=linux-arm64")]
    [InlineData("ContainerRuntimeIdentifier=linux-musl-x64")]
    [Trait("Duration", "Long")]
    public async Task An_image_for_a_system_without_LibTorch_is_refused(string property)
    {
        WriteTemplate();

        (int code, string output) = await BuildAsync(Mac, Image, $"-p:{property}");

        Assert.Equal(1, code);
        Assert.Matches($"error SKEIN002: .* {property.Split('=')[1]}.* -r linux-x64", output);
    }

    [Fact]
    public async Task Skeins_own_image_is_refused_with_the_libraries_of_Windows()
    {
        (int code, string output) = await DotnetAsync(
            "msbuild", Repository.PathOf("src/Skein.Cli"), $"-t:{Image}", $"-p:NETCoreSdkPortableRuntimeIdentifier={Windows}");

        Assert.Equal(1, code);
        Assert.Matches("error SKEIN006: .* win-x64: publish with -r linux-x64", output);
    }

    [GeneratedRegex(@"(?<=run dotnet )add package \S+ --version [\d.]+")]
    private static partial Regex AddPackageCommand();

    private void Offer(string id, string version, string file, string content = "")
    {
        using ZipArchive package = ZipFile.Open(Path.Combine(root, "feed", $"{id}.{version}.nupkg"), ZipArchiveMode.Create);
        Add(file, content);
        Add($"{id}.nuspec", $"""
            <package><metadata>
              <id>{id}</id><version>{version}</version><authors>tests</authors><description>tests</description>
            </metadata></package>
            """);

        void Add(string name, string text)
        {
            using var writer = new StreamWriter(package.CreateEntry(name).Open());
            writer.Write(text);
        }
    }

    private void WriteTemplate()
    {
        string template = File.ReadAllText(Repository.PathOf("src/Skein.Templates/content/skein-train/SkeinTrain.csproj"));
        File.WriteAllText(project, template.Replace("SKEIN_VERSION", PackageFeed.Version));
    }

    private void WriteProject(params string[] runtimes)
    {
        IEnumerable<string> references =
            runtimes.Select(static runtime => $"""<PackageReference Include="libtorch-cpu-{runtime}" Version="{LibTorchVersion}" />""");
        File.WriteAllText(project, $"""
            <Project Sdk="Microsoft.NET.Sdk">
              <PropertyGroup><OutputType>Exe</OutputType><TargetFramework>net11.0</TargetFramework></PropertyGroup>
              <ItemGroup>
                <PackageReference Include="Skein.Training" Version="{PackageFeed.Version}" />
                {string.Concat(references)}
              </ItemGroup>
            </Project>
            """);
    }

    /// <summary>Returns the packages whose native libraries a build for this runtime takes. The build must succeed.</summary>
    private async Task<string[]> ResolveAsync(string host, string target, string runtime)
    {
        (int code, string output) = await BuildAsync(host, target, $"-p:RuntimeIdentifier={runtime}", "-getItem:NativeCopyLocalItems");
        Assert.True(code == 0, output);
        JsonElement libraries = JsonElement.Parse(output).GetProperty("Items").GetProperty("NativeCopyLocalItems");
        return [.. libraries.EnumerateArray().Select(static library => library.GetProperty("NuGetPackageId").GetString()!)];
    }

    private async Task<string> RefusalAsync(string host, string target, string runtime = "")
    {
        (int code, string output) = await BuildAsync(host, target, $"-p:RuntimeIdentifier={runtime}");
        Assert.True(code == 1, output);
        return output;
    }

    /// <summary>Restores the project and runs a target, as the SDK of the system <paramref name="host"/> would.</summary>
    private Task<(int ExitCode, string Output)> BuildAsync(string host, string target, params string[] options) => DotnetAsync(
        ["msbuild", "-restore", $"-t:ResolvePackageAssets;{target}", $"-p:NETCoreSdkPortableRuntimeIdentifier={host}", .. options]);

    private async Task<(int ExitCode, string Output)> DotnetAsync(params string[] arguments)
    {
        (string, string?)[] environment =
        [
            ("NUGET_PACKAGES", Path.Combine(root, "packages")), ("NUGET_FALLBACK_PACKAGES", null), ("MSBUILDDISABLENODEREUSE", "1"),
            // These would need packs that the feed lacks.
            ("UseAppHost", "false"), ("DisableTransitiveFrameworkReferenceDownloads", "true"),
        ];
        await using SkeinProcess process = SkeinProcess.StartIn(Path.GetDirectoryName(project)!, "dotnet", environment, arguments);
        return (await process.ExitAsync(), string.Join('\n', [.. process.Output, .. process.Errors]));
    }
}
