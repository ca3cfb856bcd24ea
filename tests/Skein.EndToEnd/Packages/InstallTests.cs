using System.Xml.Linq;
using static Skein.EndToEnd.Packages.SmallPrograms;

namespace Skein.EndToEnd.Packages;

/// <summary><c>./skein install</c> after the first installation, which <see cref="PackageFeed"/> makes for all package tests.</summary>
[Trait("Tries", "Published")]
[Trait("Platform", "Unix")]
public sealed class InstallTests(PackageFeed feed) : IClassFixture<InstalledFeed>
{
    [Fact]
    [Trait("Duration", "Long")]
    public async Task Installing_the_same_version_again_updates_everything_and_uninstalling_removes_only_that()
    {
        const string Changed = "second installation";
        // Another home, because the other tests need the shared installation.
        string home = feed.MakeFolder("leaving"), packages = Path.Combine(home, ".local/share/skein/feed");
        (string, string?)[] environment = [("HOME", home)];
        Directory.CreateDirectory(packages);
        foreach (string path in Directory.GetFiles(feed.Folder, "Skein.*")) File.Copy(path, Path.Combine(packages, Path.GetFileName(path)));
        await feed.DotnetAsync(home, environment, "nuget", "add", "source", packages, "--name", "skein-local");
        await feed.DotnetAsync(home, environment, "tool", "install", "-g", "Skein.Cli", "--prerelease", "--source", packages);
        await feed.DotnetAsync(home, environment, "new", "install", Path.Combine(packages, $"Skein.Templates.{PackageFeed.Version}.nupkg"));
        string project = await feed.WriteProgramAsync("existing", Sum, "", ("Skein.Collectives", PackageFeed.Version));
        await feed.DotnetAsync(project, environment, "restore");

        // MSBuild reads the variable as a property, which changes the content of every package and not its version.
        await feed.InstallAsync([.. environment, ("PackageReleaseNotes", Changed)], "--no-build");
        await feed.DotnetAsync(project, environment, "restore");

        Assert.All([".dotnet/tools/.store/skein.cli", ".templateengine/packages", ".nuget/packages/skein.collectives"], place =>
        {
            string[] packages = Directory.GetFiles(Path.Combine(home, place), "*.nupkg", SearchOption.AllDirectories);
            Assert.NotEmpty(packages);
            Assert.All(packages, static path => Assert.Contains(Changed, PackageFeed.Metadata(path).Elements().Select(e => e.Value)));
        });
        Assert.Single(Sources(home), source => source == packages);

        string[] cached = [.. ((string[])[$"skein.training/{PackageFeed.Version}", "skein.training/9.0.0", "skein.other/1.0.0"])
            .Select(name => Directory.CreateDirectory(Path.Combine(home, ".nuget/packages", name)).FullName)];
        string[] others = [.. Sources(home).Except([packages])];

        await feed.InstallAsync(environment, "--uninstall");

        Assert.Equal(others, Sources(home));
        Assert.Equal([false, true, true], cached.Select(Directory.Exists));
        Assert.False(Directory.Exists(packages));
        Assert.False(File.Exists(Path.Combine(home, ".dotnet/tools/skein")));
        Assert.Empty(Directory.GetFiles(Path.Combine(home, ".templateengine/packages")));
    }

    [Theory]
    [InlineData("--force", "unchanged", 2, "--force")]
    [InlineData("--no-build", "unchanged/missing", 1, "unchanged/missing")]
    public async Task A_bad_option_or_home_is_named_and_nothing_is_written(string option, string home, int expected, string named)
    {
        string folder = feed.MakeFolder("unchanged");
        (int code, string[] output, string[] errors) = await feed.RunAsync(
            PackageFeed.Script, folder, [("HOME", Path.Combine(Path.GetDirectoryName(folder)!, home))], "install", option);
        Assert.Equal(expected, code);
        Assert.Empty(output);
        Assert.Contains(named, Assert.Single(errors), StringComparison.Ordinal);
        Assert.Empty(Directory.GetFileSystemEntries(folder));
    }

    private static string[] Sources(string home) =>
    [
        .. XDocument.Load(Path.Combine(home, ".nuget/NuGet/NuGet.Config")).Descendants("packageSources").Elements("add")
            .Select(static source => source.Attribute("value")!.Value),
    ];
}
