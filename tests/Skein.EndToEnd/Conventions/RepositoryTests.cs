using System.Reflection;
using System.Text.RegularExpressions;
using System.Xml.Linq;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>The projects depend on each other only as the architecture allows, and CI leaves out no test.</summary>
[Trait("Tier", "Quick")]
public sealed class RepositoryTests
{
    // Which project may depend on which, itself or through others.
    private static readonly Dictionary<string, string[]> Allowed = new()
    {
        ["Skein.Core"] = [],
        ["Skein.Collectives"] = ["Skein.Core"],
        ["Skein.Preprocessing"] = ["Skein.Core"],
        ["Skein.Data"] = ["Skein.Preprocessing"],
        ["Skein.Federated.Devices"] = ["Skein.Preprocessing"],
        ["Skein.Edge"] = ["Skein.Federated.Devices"],
        ["Skein.ParameterServer"] = ["Skein.Collectives"],
        ["Skein.Training"] = ["Skein.Collectives", "Skein.ParameterServer", "Skein.Preprocessing"],
        ["Skein.Training.Azure"] = ["Skein.Training"],
        ["Skein.Training.S3"] = ["Skein.Training"],
        ["Skein.Federated"] = ["Skein.Federated.Devices", "Skein.Training"],
        ["Skein.Federated.Server"] = ["Skein.Federated"],
        ["Skein.Hosting"] = ["Skein.Collectives", "Skein.ParameterServer"],
        ["Skein.Kubernetes"] = ["Skein.Hosting"],
        ["Skein.Workloads"] = ["Skein.Data", "Skein.Training"],
        ["Skein.Export"] = ["Skein.Edge", "Skein.Federated", "Skein.Workloads"],
        ["Skein.Jobs"] = ["Skein.Federated.Server", "Skein.Hosting", "Skein.Training.S3", "Skein.Workloads"],
        ["Skein.Jobs.Slim"] = ["Skein.Federated", "Skein.Hosting", "Skein.Jobs", "Skein.Workloads"],
        ["Skein.Workloads.LectureRatings"] = [],
        ["Skein.Templates"] = [],
        ["Skein.Cli"] =
        [
            "Skein.Collectives", "Skein.ParameterServer", "Skein.Training", "Skein.Training.S3", "Skein.Federated",
            "Skein.Federated.Server", "Skein.Hosting", "Skein.Workloads", "Skein.Export", "Skein.Jobs", "Skein.Kubernetes",
            "Skein.Training.Azure",
        ],
    };

    [Fact]
    public void Dependencies_point_one_way()
    {
        string[] projects =
            [.. Directory.GetDirectories(Repository.PathOf("src")).SelectMany(folder => Directory.GetFiles(folder, "*.csproj"))];
        Assert.Equal(Allowed.Keys.Order(), projects.Select(path => Path.GetFileNameWithoutExtension(path)).Order());
        foreach (string project in projects)
        {
            IEnumerable<string> references = XDocument.Load(project).Descendants("ProjectReference")
                .Select(reference => Path.GetFileNameWithoutExtension(reference.Attribute("Include")!.Value.Replace('\\', '/')));
            Assert.Empty(references.Except(Allowed[Path.GetFileNameWithoutExtension(project)]));
        }
    }

    [Fact]
    public void Internal_types_have_the_namespace_of_their_folder()
    {
        string sources = Repository.PathOf("src");
        IEnumerable<string> misplaced =
            from file in Directory.GetFiles(sources, "*.cs", SearchOption.AllDirectories)
            let folder = Path.GetRelativePath(sources, Path.GetDirectoryName(file)!).Replace(Path.DirectorySeparatorChar, '.')
            let source = File.ReadAllText(file)
            let declared = Regex.Match(source, @"^namespace ([\w.]+);", RegexOptions.Multiline)
            // A migration may be a part of another folder's class.
            let isMigratedPart = folder.EndsWith(".Migrations", StringComparison.Ordinal) && source.Contains(" partial class ")
            where declared.Success && !isMigratedPart
            where Regex.IsMatch(source, "^internal ", RegexOptions.Multiline) && declared.Groups[1].Value != folder
            select file;

        Assert.Empty(misplaced);
    }

    [Fact]
    public void CI_and_its_workflow_run_every_part_of_the_tests()
    {
        string[] parts = ["lint", .. Words("eng/Checkout/TestParts.cs", @"Names \{ get; \} = \[(.*)\]")];
        Assert.Equal(parts, Words(".ci/run", @"all_parts=\((.*)\)"));
        Assert.Equal(parts, Words(".github/workflows/ci.yml", @"part: \[(.*)\]"));

        static string[] Words(string file, string list) => Regex.Match(File.ReadAllText(Repository.PathOf(file)), list).Groups[1].Value
            .ToLowerInvariant().Split([',', ' '], StringSplitOptions.RemoveEmptyEntries);
    }

    [Fact]
    public void Training_restores_without_the_federated_client()
    {
        string packages = File.ReadAllText(Repository.PathOf("src/Skein.Training/packages.lock.json"));
        Assert.Contains("TorchSharp", packages);
        Assert.All(
            (string[])["federated", "bouncycastle", "mathnet"],
            name => Assert.DoesNotContain(name, packages, StringComparison.OrdinalIgnoreCase));
    }

    [Fact]
    public void Edge_devices_need_neither_LibTorch_nor_Redis_nor_the_table_readers()
    {
        string packages = File.ReadAllText(Repository.PathOf("src/Skein.Edge/packages.lock.json"));
        Assert.Contains("Microsoft.ML.OnnxRuntime", packages);
        Assert.All(
            (string[])["torch", "redis", "skein.data"], name => Assert.DoesNotContain(name, packages, StringComparison.OrdinalIgnoreCase));
    }

    [Fact]
    public void Assemblies_refer_to_what_their_projects_may_depend_on()
    {
        string[] built = [.. Allowed.Keys.Where(static name => File.Exists(PathOf(name)))];
        // These packages have no code of their own.
        Assert.Equal(Allowed.Keys.Except(["Skein.Templates", "Skein.Jobs.Slim", "Skein.Workloads.LectureRatings"]), built);
        foreach (string name in built)
        {
            IEnumerable<string> references = Assembly.LoadFrom(PathOf(name)).GetReferencedAssemblies()
                .Select(static reference => reference.Name!).Where(
                    static reference => reference.StartsWith("Skein.", StringComparison.Ordinal));
            Assert.Empty(references.Except(Within(name)).Select(reference => $"{name}: {reference}"));
        }

        static IEnumerable<string> Within(string name) => Allowed[name].SelectMany(Within).Concat(Allowed[name]);

        static string PathOf(string name) => Path.Combine(AppContext.BaseDirectory, $"{name}.dll");
    }
}
