using System.IO.Compression;
using System.Reflection.PortableExecutable;
using System.Xml.Linq;

namespace Skein.EndToEnd.Packages;

/// <summary>What is in the packages, and what they say of themselves.</summary>
[Trait("Tries", "Published")]
[Trait("Platform", "Unix")]
public sealed class PackageTests(PackageFeed feed) : IClassFixture<InstalledFeed>
{
    [Fact]
    public void Every_package_says_what_it_is_and_under_which_licence()
    {
        var licences = new Dictionary<string, string>
        {
            ["Skein.Cli"] = "MIT AND CC-BY-4.0 AND Apache-2.0 AND BSD-3-Clause",
            ["Skein.Collectives"] = "MIT",
            ["Skein.Federated"] = "MIT",
            ["Skein.Federated.Devices"] = "MIT",
            ["Skein.Federated.Server"] = "MIT",
            ["Skein.Hosting"] = "MIT",
            ["Skein.ParameterServer"] = "MIT",
            ["Skein.Templates"] = "MIT",
            ["Skein.Training"] = "MIT",
            ["Skein.Training.Azure"] = "MIT",
            ["Skein.Training.S3"] = "MIT",
            ["Skein.Core"] = "MIT",
            ["Skein.Preprocessing"] = "MIT",
            ["Skein.Data"] = "MIT",
            ["Skein.Edge"] = "MIT",
            ["Skein.Export"] = "MIT",
            ["Skein.Jobs"] = "MIT",
            ["Skein.Jobs.Slim"] = "MIT",
            ["Skein.Kubernetes"] = "MIT",
            ["Skein.Workloads"] = "MIT AND CC-BY-4.0",
            ["Skein.Workloads.LectureRatings"] = "GPL-2.0-or-later",
        };
        string[] packages = Directory.GetFiles(feed.Folder, "Skein.*.nupkg");
        Assert.Equal(licences.Keys.Order(), packages.Select(path => Value(PackageFeed.Metadata(path), "id")).Order());
        foreach (string path in packages)
        {
            XElement metadata = PackageFeed.Metadata(path);
            string id = Value(metadata, "id");
            Assert.Equal(licences[id], Value(metadata, "license"));
            Assert.Equal("README.md", Value(metadata, "readme"));
            Assert.Equal("icon.png", Value(metadata, "icon"));
            Assert.Contains("torchsharp", Value(metadata, "tags"), StringComparison.Ordinal);
            Assert.NotEqual("", Value(metadata, "description"));
            XElement repository = metadata.Elements().Single(element => element.Name.LocalName == "repository");
            Assert.Matches("^[0-9a-f]{40}$", repository.Attribute("commit")!.Value);

            using ZipArchive package = ZipFile.OpenRead(path);
            Assert.NotNull(package.GetEntry("README.md"));
            Assert.NotNull(package.GetEntry("icon.png"));
            // What the dashboard draws with has the same licence, and another author.
            Assert.Equal(licences[id] != "MIT" || id == "Skein.Hosting", package.GetEntry("THIRD-PARTY-NOTICES.txt") is not null);
            if (id != "Skein.Templates") Assert.Equal(Assemblies(path, ".dll"), Assemblies(Path.ChangeExtension(path, "snupkg"), ".pdb"));
        }
    }

    [Fact]
    public void The_tool_is_small_and_names_what_it_carries_of_others()
    {
        string path = Directory.GetFiles(feed.Folder, "Skein.Cli.*.nupkg").Single();
        // About half is the native code of ONNX Runtime, the Parquet reader and LightGBM (4 MB), and a tenth is precompiled code.
        // The package has about 70 MB. The bound catches mistakes such as another system's libraries, which add over 20 MB.
        Assert.InRange(new FileInfo(path).Length, 1_000_000, 85_000_000);
        using ZipArchive package = ZipFile.OpenRead(path);
        Assert.DoesNotContain(package.Entries, entry => entry.Name.Contains("torch_cpu", StringComparison.Ordinal));
        Assert.DoesNotContain(package.Entries, entry => entry.Name is "KubernetesClient.pdb" or "KubernetesClient.xml");
        using var reader = new StreamReader(package.GetEntry("THIRD-PARTY-NOTICES.txt")!.Open());
        string notices = reader.ReadToEnd();
        string[] unnamed = [.. package.Entries.Select(entry => entry.Name)
            .Where(name => name.EndsWith(".dll", StringComparison.Ordinal) && !name.StartsWith("Skein.", StringComparison.Ordinal))
            .Select(name => Path.GetFileNameWithoutExtension(name))
            // TorchSharp's own libraries.
            .Where(name => name != "LibTorchSharp" && !notices.Contains(name, StringComparison.Ordinal))];
        Assert.Empty(unnamed);

        // Licence scanners reject the GPL, which the lecture ratings are under.
        Assert.DoesNotMatch("GPL|General Public", notices);
        Assert.All(package.Entries, static entry => Assert.DoesNotMatch("LectureRatings|insteval", entry.Name));

        // Nothing of this machine.
        using var settings = new StreamReader(package.Entries.Single(entry => entry.Name == "Skein.Cli.runtimeconfig.json").Open());
        Assert.DoesNotContain(Path.GetPathRoot(feed.Folder) + "root", settings.ReadToEnd(), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("Skein.Cli", "Skein.Cli.dll", true)]
    [InlineData("Skein.Cli", "Skein.Training.dll", true)]
    [InlineData("Skein.Cli", "Skein.Federated.dll", true)]
    [InlineData("Skein.Cli", "Spectre.Console.dll", true)]
    [InlineData("Skein.Cli", "TorchSharp.dll", false)]
    [InlineData("Skein.Training", "Skein.Training.dll", false)]
    [Trait("Platform", "Linux")]
    public void The_tool_is_precompiled_but_TorchSharp_and_the_libraries_are_not(string id, string assembly, bool expected)
    {
        string compiler = Path.Combine(PackageFeed.LibTorchCache, "microsoft.netcore.app.crossgen2.linux-x64");
        Assert.SkipUnless(Directory.Exists(compiler), "the ReadyToRun compiler could not be downloaded");
        using ZipArchive package = ZipFile.OpenRead(Path.Combine(feed.Folder, $"{id}.{PackageFeed.Version}.nupkg"));
        using var content = new MemoryStream();
        using (Stream entry = package.Entries.Single(entry => entry.Name == assembly).Open()) entry.CopyTo(content);
        content.Position = 0;
        using var image = new PEReader(content);
        Assert.Equal(expected, image.PEHeaders.CorHeader!.ManagedNativeHeaderDirectory.Size > 0);
    }

    // They use each other's internals. Since each also leads to Skein.Core, NuGet reports any two versions in one program.
    [Fact]
    public void Libraries_depend_on_the_exact_version_of_each_other()
    {
        string[] independent = ["Skein.Core", "Skein.Cli", "Skein.Templates", "Skein.Workloads.LectureRatings"];
        Assert.All(Directory.GetFiles(feed.Folder, "Skein.*.nupkg"), path =>
        {
            string[] expected = independent.Contains(Value(PackageFeed.Metadata(path), "id")) ? [] : [$"[{PackageFeed.Version}]"];
            Assert.Equal(expected, Dependencies(path).Where(static other => other.Id.StartsWith("Skein.", StringComparison.Ordinal))
                .Select(static other => other.Version).Distinct());
        });
    }

    [Fact]
    public void Libraries_need_the_plain_runtime_only()
    {
        foreach (string id in (string[])["Skein.Collectives", "Skein.ParameterServer", "Skein.Training", "Skein.Workloads"])
        {
            XElement metadata = PackageFeed.Metadata(Directory.GetFiles(feed.Folder, $"{id}.{PackageFeed.Version}.nupkg").Single());
            Assert.DoesNotContain("AspNetCore", metadata.ToString(), StringComparison.Ordinal);
        }
    }

    [Fact]
    public void The_slim_package_has_every_dependency_of_Skein_Jobs_except_those_of_S3_and_the_coordinator()
    {
        string[] left = ["Skein.Training.S3", "Skein.Federated.Server"];
        Assert.Empty(Closure("Skein.Jobs").Except(Closure("Skein.Jobs.Slim")).Except(left.SelectMany(Closure)).Except(left));

        IEnumerable<string> Closure(string id) => Directory.GetFiles(feed.Folder, $"{id}.{PackageFeed.Version}.nupkg")
            .SelectMany(Dependencies).SelectMany(other => Closure(other.Id).Append(other.Id));
    }

    [Fact]
    public void No_package_depends_on_a_prerelease() => Assert.DoesNotContain(
        Directory.GetFiles(feed.Folder, "Skein.*.nupkg").SelectMany(Dependencies), static other => other.Version.Contains('-'));

    [Theory]
    [InlineData("TorchSharp", "[0.107.0]")]
    [InlineData("LightGBM", "[4.7.0]")]
    public void Dependencies_whose_internals_are_used_have_an_exact_version(string id, string exact)
    {
        var dependencies = Directory.GetFiles(feed.Folder, "Skein.*.nupkg").SelectMany(Dependencies);

        Assert.Equal((id, exact), Assert.Single(dependencies.Distinct(), dependency => dependency.Id == id));
    }

    // A dependency raises that package in every program, but not the packages that must match it, such as SkiaSharp's native assets.
    [Fact]
    public void Libraries_leave_the_versions_of_TorchSharps_dependencies_alone()
    {
        string torchSharp = Path.Combine(PackageFeed.LibTorchCache, "torchsharp", "0.107.0", "torchsharp.0.107.0.nupkg");
        // Skein's own gRPC code needs a newer Protobuf, which is compatible and has no native part.
        (string Id, string Version)[] owned = [.. Dependencies(torchSharp).Where(static other => other.Id != "Google.Protobuf")];
        IEnumerable<string> raised =
            from path in Directory.GetFiles(feed.Folder, "Skein.*.nupkg")
            from own in Dependencies(path)
            where owned.Any(other => own.Id.StartsWith(other.Id, StringComparison.Ordinal) && own.Version != other.Version)
            select $"{Path.GetFileName(path).Split('.')[1]}: {own.Id} {own.Version}";

        // TorchSharp's SkiaSharp crashes when it scales a JPEG. Skein.Data takes a later patch, together with its native library.
        Assert.Contains(("SkiaSharp", "2.88.6"), owned);
        Assert.Equal(["Data: SkiaSharp 2.88.9", "Data: SkiaSharp.NativeAssets.Linux.NoDependencies 2.88.9"], raised.Distinct().Order());
    }

    private static IEnumerable<(string Id, string Version)> Dependencies(string path) => PackageFeed.Metadata(path).Descendants()
        .Where(static element => element.Name.LocalName == "dependency")
        .Select(static element => (element.Attribute("id")!.Value, element.Attribute("version")!.Value));

    private static string Value(XElement metadata, string name) =>
        metadata.Elements().SingleOrDefault(element => element.Name.LocalName == name)?.Value ?? "";

    private static string[] Assemblies(string path, string extension)
    {
        using ZipArchive package = ZipFile.OpenRead(path);
        string[] files = [.. package.Entries
            .Where(entry => entry.Name.StartsWith("Skein.", StringComparison.Ordinal) && Path.GetExtension(entry.Name) == extension)
            .Select(static entry => Path.ChangeExtension(entry.FullName, null)).Order()];
        Assert.NotEmpty(files);
        return files;
    }
}
