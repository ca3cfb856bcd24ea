using System.CommandLine;
using System.IO.Compression;
using Skein.Cli;
using Skein.TestKit;
using static Skein.EndToEnd.Packages.SmallPrograms;

namespace Skein.EndToEnd.Packages;

/// <summary>The tool as installed from its package, outside the checkout.</summary>
[Trait("Tries", "Published")]
[Trait("Platform", "Linux")]
public sealed class InstalledToolTests(PackageFeed feed) : IClassFixture<InstalledFeed>
{
    private const string Downloading = "LibTorch (first use only)", LongCommand = "bench train";

    /// <summary>Every command that does work, read from the command tree so that a new one needs a scenario.</summary>
    public static TheoryData<string> Commands => [.. SkeinCommand.Create().Subcommands.SelectMany(PathsOf).Except([LongCommand])];

    [Theory]
    [MemberData(nameof(Commands))]
    public Task Every_command_does_its_work(string command) => feed.Scenarios.RunAsync(command);

    [Fact]
    [Trait("Duration", "Long")]
    public Task The_training_benchmark_does_its_work() => feed.Scenarios.RunAsync(LongCommand);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Concurrent_first_runs_download_LibTorch_once_from_the_users_source()
    {
        string source = feed.MakeFolder("libtorch-source"), file = $"{LibTorch}.{LibTorchVersion}.nupkg";
        File.Copy(Path.Combine(PackageFeed.LibTorchCache, LibTorch, LibTorchVersion, file), Path.Combine(source, file));
        string home = await HomeAsync("downloads", source);
        var starts = await Task.WhenAll(Enumerable.Range(1, 2).Select(workers => RunAsync(
            home, home, "train", "digits", "--workers", $"{workers}", "--max-steps", "2", "--json", "--run-dir", $"run-{workers}")));
        foreach ((int code, string[] output, string[] errors) in starts)
        {
            Assert.True(code == 0, string.Join('\n', errors));
            Assert.Equal(2, TrainingResult.Parse(output[^1]).GetProperty("steps").GetInt32());
        }

        Assert.Single(starts, static start => Said(start.Errors, Downloading));
        Assert.Single(starts, static start => Said(start.Errors, "waiting for another process"));
        Assert.StartsWith(Path.Combine(home, ".nuget", "packages"), await LibTorchFolderAsync(home, home), StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_failed_download_is_one_line_with_the_NuGet_error()
    {
        string home = await HomeAsync("offline", feed.MakeFolder("no-packages"));
        (int code, string[] output, string[] errors) = await RunAsync(home, home, "train", "digits");
        Assert.Equal(1, code);
        Assert.Empty(output);
        string line = Assert.Single(errors, static line => !line.Contains(Downloading, StringComparison.Ordinal));
        Assert.All(
            [LibTorch, LibTorchVersion, "NU1101", "skein doctor --fix"], part => Assert.Contains(part, line, StringComparison.Ordinal));
    }

    [Fact]
    public async Task LibTorch_is_found_in_any_folder_of_NUGET_FALLBACK_PACKAGES()
    {
        string home = await HomeAsync("variable", feed.MakeFolder("no-packages"));
        (int code, string[] output, string[] errors) = await feed.RunAsync(
            feed.Tool, home, [("HOME", home), ("NUGET_FALLBACK_PACKAGES", $"{home};{PackageFeed.LibTorchCache}")], "doctor");
        Assert.True(code == 0, string.Join('\n', output.Concat(errors)));
        Assert.True(Said(output, Path.Combine(PackageFeed.LibTorchCache, LibTorch)));
        Assert.False(Directory.Exists(Path.Combine(home, ".nuget", "packages", LibTorch)));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task LibTorch_is_found_in_a_fallback_folder_of_nuget_config_even_after_that_folder_moved()
    {
        string home = await HomeAsync("configured", feed.MakeFolder("no-packages")), project = feed.MakeFolder("configured, project");
        foreach (string name in (string[])["fallback-before", "fallback-after"])
        {
            string fallback = Path.Combine(home, name);
            Directory.CreateSymbolicLink(fallback, PackageFeed.LibTorchCache);
            await File.WriteAllTextAsync(Path.Combine(project, "nuget.config"), $"""
                <configuration><fallbackPackageFolders><add key="shared" value="{fallback}" /></fallbackPackageFolders></configuration>
                """);
            (int code, string[] output, string[] errors) = await RunAsync(home, project, "doctor", "--fix");
            Assert.True(code == 0, string.Join('\n', output.Concat(errors)));
            Assert.False(Said(errors, Downloading));

            // Also from a directory where that nuget.config does not apply.
            Assert.StartsWith(fallback, await LibTorchFolderAsync(home, home), StringComparison.Ordinal);
            File.Delete(fallback);
        }
    }

    [Fact]
    public async Task The_lecture_ratings_are_downloaded_on_first_use()
    {
        string home = await HomeAsync("ratings", feed.Folder);

        (int code, string[] output, string[] errors) = await TrainOnRatingsAsync(home, workers: 2);

        Assert.True(code == 0, string.Join('\n', errors));
        Assert.Equal(2, TrainingResult.Parse(output[^1]).GetProperty("steps").GetInt32());
        Assert.Single(errors, static line => line.Contains("GPL", StringComparison.Ordinal));
        Assert.Equal(
            await File.ReadAllBytesAsync(Repository.PathOf("data/insteval.csv.gz")),
            await File.ReadAllBytesAsync(Path.Combine(home, ".cache", "skein", "lecture-ratings", "insteval.csv.gz")));
    }

    [Theory]
    [InlineData(false, "NU1101")]
    [InlineData(true, "wrong checksum")]
    [Trait("Duration", "Long")]
    public async Task Without_the_real_lecture_ratings_one_line_gives_a_remedy_that_works(bool hasOtherFile, string cause)
    {
        string source = feed.MakeFolder($"ratings-source-{hasOtherFile}");
        if (hasOtherFile)
        {
            string name = $"Skein.Workloads.LectureRatings.{PackageFeed.Version}.nupkg";
            File.Copy(Path.Combine(feed.Folder, name), Path.Combine(source, name));
            using ZipArchive package = ZipFile.Open(Path.Combine(source, name), ZipArchiveMode.Update);
            using Stream ratings = package.GetEntry("data/insteval.csv.gz")!.Open();
            ratings.WriteByte(0);
        }

        string home = await HomeAsync($"no-ratings-{hasOtherFile}", source);

        (int code, _, string[] errors) = await TrainOnRatingsAsync(home, workers: 2);

        Assert.NotEqual(0, code);
        Assert.Matches($"{cause}.* set SKEIN_DATA_DIR to a folder with insteval.csv.gz", errors[^1]);
        Assert.False(Directory.Exists(Path.Combine(home, "run")));
        Assert.Equal(0, (await TrainOnRatingsAsync(home, workers: 1, ("SKEIN_DATA_DIR", Repository.PathOf("data")))).ExitCode);
    }

    private static IEnumerable<string> PathsOf(Command command) =>
        command.Subcommands.SelectMany(PathsOf).Select(path => $"{command.Name} {path}")
            .Concat(command.Action is null ? [] : [command.Name]);

    private static bool Said(string[] lines, string text) => lines.Any(line => line.Contains(text, StringComparison.Ordinal));

    /// <summary>Creates the home of a user without LibTorch whose only NuGet source is a folder.</summary>
    private async Task<string> HomeAsync(string name, string source)
    {
        string home = feed.MakeFolder(name), folder = Directory.CreateDirectory(Path.Combine(home, ".nuget", "NuGet")).FullName;
        await File.WriteAllTextAsync(Path.Combine(folder, "NuGet.Config"), $"""
            <configuration><packageSources><clear /><add key="only" value="{source}" /></packageSources></configuration>
            """);
        return home;
    }

    private Task<(int ExitCode, string[] Output, string[] Errors)> RunAsync(string home, string folder, params string[] arguments) =>
        feed.RunAsync(feed.Tool, folder, [("HOME", home), ("NUGET_FALLBACK_PACKAGES", null)], arguments);

    private Task<(int ExitCode, string[] Output, string[] Errors)> TrainOnRatingsAsync(
        string home, int workers, params (string, string?)[] environment) => feed.RunAsync(
        feed.Tool, home, [("HOME", home), ("SKEIN_DATA_DIR", null), .. environment],
        "train", "lecture-ratings", "--workers", $"{workers}", "--max-steps", "2", "--json", "--run-dir", "run");

    /// <summary>Returns the folder that <c>skein doctor</c> loads LibTorch from.</summary>
    private async Task<string> LibTorchFolderAsync(string home, string folder)
    {
        (int code, string[] output, string[] errors) = await RunAsync(home, folder, "doctor", "--json");
        Assert.True(code == 0, string.Join('\n', errors));
        string detail = TrainingResult.Parse(output[^1]).GetProperty("checks").EnumerateArray()
            .Single(static check => check.GetProperty("name").GetString() == "libtorch").GetProperty("detail").GetString()!;
        return detail[detail.IndexOf('/')..^1];
    }
}
