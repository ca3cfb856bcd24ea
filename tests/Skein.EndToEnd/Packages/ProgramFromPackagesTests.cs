using System.Globalization;
using static Skein.EndToEnd.Packages.SmallPrograms;

namespace Skein.EndToEnd.Packages;

/// <summary>Programs of users in repositories of their own.</summary>
[Collection(nameof(PackageFeed))]
[Trait("Tries", "Published")]
public sealed class ProgramFromPackagesTests(PackageFeed feed)
{
    [Fact]
    public async Task A_LibTorch_that_is_missing_or_not_TorchSharps_is_named_when_the_program_is_built()
    {
        feed.OfferOtherLibTorch("2.9.9");
        string lacks = await feed.WriteProgramAsync("lacks", Sum, "", TrainingPackage);
        string arm = await feed.WriteProgramAsync(
            "arm", Sum, "<RuntimeIdentifier>linux-arm64</RuntimeIdentifier><SelfContained>false</SelfContained>", TrainingPackage);
        string other = await feed.WriteProgramAsync("other", Sum, "", TrainingPackage, (LibTorch, "2.9.9"));
        string solution = feed.WriteSolution(
            "refused", ((string[])[lacks, arm, other]).Select(static folder => Directory.GetFiles(folder, "*.csproj").Single()));
        (int code, string[] output, _) =
            await PackageFeed.RunAsync("dotnet", lacks, [], "build", solution, "-c", "Release", "-v", "q", "--nologo");
        Assert.Equal(1, code);
        foreach (string error in (string[])
        [
            $"error SKEIN001: lacks has no LibTorch for linux-x64: dotnet add package {LibTorch} --version {LibTorchVersion}",
            "error SKEIN002: there is no LibTorch for linux-arm64",
            $"error SKEIN003: other references {LibTorch} 2.9.9, but TorchSharp was built for LibTorch {LibTorchVersion}: " +
            "reference that version",
        ])
        {
            Assert.Contains(output, line => line.Contains(error, StringComparison.Ordinal));
        }

        // The command says the same in the program's folder.
        (code, output, _) = await PackageFeed.RunAsync("dotnet", lacks, [], SkeinProcess.Program, "doctor");
        Assert.Equal(1, code);
        Assert.Contains(output, line => line.Contains("lacks.csproj has no LibTorch", StringComparison.Ordinal));
        Assert.Contains(
            output, line => line.Contains($"dotnet add package {LibTorch} --version {LibTorchVersion}", StringComparison.Ordinal));
        (code, output, _) = await PackageFeed.RunAsync("dotnet", other, [], SkeinProcess.Program, "doctor");
        Assert.Equal(1, code);
        Assert.Contains(output, line => line.Contains($"other.csproj references {LibTorch} 2.9.9", StringComparison.Ordinal));
    }

    [Fact]
    public async Task Without_LibTorch_anywhere_each_of_two_ranks_says_so_in_one_line_and_copies_nothing()
    {
        string program = await feed.ProgramAsync("nowhere"), folder = Path.GetDirectoryName(program)!;
        string[] before = Directory.GetFileSystemEntries(folder);
        string empty = feed.MakeFolder("empty");
        for (int again = 0; again < 2; again++)
        {
            (int code, string[] output, string[] errors) = await PackageFeed.RunAsync(
                "dotnet", empty, [("NUGET_PACKAGES", empty), ("XDG_CACHE_HOME", empty)], SkeinProcess.Program, "launch", "-n", "2", "--",
                "dotnet", program);
            Assert.Equal(1, code);
            Assert.Empty(output);
            Assert.Contains(errors, line => line.EndsWith(
                $"skein: LibTorch {LibTorchVersion} is not part of this program: dotnet add package {LibTorch} --version {LibTorchVersion}",
                StringComparison.Ordinal));
            Assert.DoesNotContain(errors, line => line.Contains("   at ", StringComparison.Ordinal));
            Assert.Equal(before, Directory.GetFileSystemEntries(folder));
        }
    }

    [Fact]
    public async Task Only_ranks_have_their_process_tuned()
    {
        string alone = await SumAsync("sums");
        Assert.StartsWith("sum 3, ", alone, StringComparison.Ordinal);
        Assert.EndsWith("Interactive", alone, StringComparison.Ordinal);

        // Started by hand or by another's launcher, ranks divide the cores too.
        int share = Math.Max(1, Environment.ProcessorCount / 2);
        string rank = await SumAsync("sums", ("RANK", "0"), ("WORLD_SIZE", "2"), ("LOCAL_RANK", "0"), ("LOCAL_WORLD_SIZE", "2"));
        Assert.Equal(string.Create(CultureInfo.InvariantCulture, $"sum 3, threads {share}, Batch"), rank);

        Assert.EndsWith("Interactive", await SumAsync("service", ("RANK", "0"), ("WORLD_SIZE", "1")), StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_program_in_FSharp_works_as_well() => Assert.Equal("sum 3", await SumAsync("fsharp"));

    [Theory]
    // Its model begins as it happens to.
    [InlineData("QuickStart", 0.04)]
    [InlineData("OwnLoop", 0)]
    [InlineData("OwnData", 0)]
    [InlineData("OwnStrategy", 0)]
    [InlineData("ParameterServers", 0)]
    [InlineData("Federated", 0)]
    public async Task A_sample_that_is_built_from_packages_says_what_it_says_in_the_checkout(string sample, double tolerance)
    {
        string program = await feed.ProgramAsync(sample);
        string here = await SampleTests.AloneAsync(sample);
        string there = Assert.Single(await PackageFeed.DotnetAsync(Path.GetDirectoryName(program)!, [], program));
        double[] expected = SampleTests.Numbers(here);
        Assert.Equal(expected.Length, SampleTests.Numbers(there).Length);
        Assert.All(SampleTests.Numbers(there), (number, i) => Assert.Equal(expected[i], number, tolerance));
    }

    [Fact]
    public async Task The_service_that_is_built_from_packages_trains_and_its_process_is_left_alone()
    {
        string program = await feed.ProgramAsync("HostedService");
        Assert.DoesNotContain(
            "System.GC.Concurrent", await File.ReadAllTextAsync(Path.ChangeExtension(program, "runtimeconfig.json")),
            StringComparison.Ordinal);
        await using var service = SkeinProcess.StartProgram("dotnet", [], program);
        await service.WaitForLinesAsync(1, static line => line.Contains("] trained 150 steps", StringComparison.Ordinal));
        service.Signal(SkeinProcess.Terminate);
        Assert.Equal(0, await service.ExitAsync());
    }

    [Fact]
    public async Task The_templates_program_trains_on_two_processes_as_on_one()
    {
        string folder = feed.MakeFolder("Mine"), home = feed.MakeFolder("template-home");
        (string, string?)[] environment = [("DOTNET_CLI_HOME", home)];
        await PackageFeed.DotnetAsync(
            folder, environment, "new", "install", Path.Combine(feed.Folder, $"Skein.Templates.{PackageFeed.Version}.nupkg"));
        await PackageFeed.DotnetAsync(folder, environment, "new", "skein-train");
        await PackageFeed.DotnetAsync(folder, environment, "build", "-c", "Release", "-v", "q");
        string program = Path.Combine("bin", "Release", "net10.0", "Mine.dll");
        string alone = Assert.Single(await PackageFeed.DotnetAsync(folder, environment, program));
        Assert.StartsWith("1 ranks, 1000 steps, accuracy 0.9", alone, StringComparison.Ordinal);

        await PackageFeed.DotnetAsync(folder, environment, "tool", "restore");
        string[] output = await PackageFeed.DotnetAsync(folder, environment, "skein", "launch", "-n", "2", "--", "dotnet", program);
        Assert.Equal($"[0] 2{alone[1..]}", Assert.Single(output));
        Assert.True(new FileInfo(Path.Combine(folder, "model.dat")).Length > 10_000);
    }

    [Fact]
    public async Task The_tool_brings_LibTorch_on_first_need_once_for_all_that_start()
    {
        await feed.OfferLibTorchAsync();
        string folder = feed.MakeFolder("tool"), home = feed.MakeFolder("home");
        (string, string?)[] environment = [("HOME", home), ("NUGET_PACKAGES", null), ("XDG_CACHE_HOME", null), ("DOTNET_CLI_HOME", home)];
        await PackageFeed.DotnetAsync(
            folder, environment, "tool", "install", "Skein.Cli", "--version", PackageFeed.Version, "--tool-path",
            Path.Combine(folder, "bin"));
        string skein = Path.Combine(folder, "bin", "skein");

        // Two first starts at once: one brings it, and the other waits.
        var starts = await Task.WhenAll(Enumerable.Range(0, 2).Select(start => PackageFeed.RunAsync(
            skein, folder, environment, "train", "digits", "--workers", $"{1 + start}", "--epochs", "1", "--run-dir",
            Path.Combine(folder, $"run-{start}"))));
        foreach ((int code, string[] output, string[] errors) in starts)
        {
            Assert.True(code == 0, string.Join('\n', errors));
            Assert.StartsWith("digits mlp, ", output[0], StringComparison.Ordinal);
            Assert.Contains(": 30 steps", output[0], StringComparison.Ordinal);
        }

        Assert.Single(starts, static start => Said(start.Errors, "fetching LibTorch, once: "));
        Assert.Single(starts, static start => Said(start.Errors, "waiting for another process"));

        (int doctor, _, string[] found) = await PackageFeed.RunAsync(skein, folder, environment, "doctor");
        Assert.True(doctor == 0, string.Join('\n', found));

        static bool Said(string[] lines, string start) => lines.Any(line => line.StartsWith(start, StringComparison.Ordinal));
    }

    [Fact]
    public async Task What_cannot_be_brought_is_one_line()
    {
        string folder = feed.MakeFolder("offline"), empty = feed.MakeFolder("nothing");
        await File.WriteAllTextAsync(Path.Combine(folder, "nuget.config"), $"""
            <configuration><packageSources><clear /><add key="none" value="{empty}" /></packageSources></configuration>
            """);
        (int code, string[] output, string[] errors) = await PackageFeed.RunAsync(
            "dotnet", folder, [("HOME", empty), ("NUGET_PACKAGES", Path.Combine(empty, "packages")), ("XDG_CACHE_HOME", null)],
            SkeinProcess.Program, "train", "digits");
        Assert.Equal(1, code);
        Assert.Empty(output);
        string line = Assert.Single(errors, line => !line.StartsWith("fetching LibTorch", StringComparison.Ordinal));
        Assert.StartsWith(
            $"skein: LibTorch {LibTorchVersion} is not here and its package {LibTorch} could not be brought: NU1", line,
            StringComparison.Ordinal);
        Assert.EndsWith("try again with skein doctor --fix when that is mended", line, StringComparison.Ordinal);
    }

    /// <summary>What one of <see cref="SmallPrograms"/> says.</summary>
    private async Task<string> SumAsync(string name, params (string, string?)[] environment)
    {
        string program = await feed.ProgramAsync(name);
        return Assert.Single(
            await PackageFeed.DotnetAsync(Path.GetDirectoryName(program)!, [("OMP_NUM_THREADS", null), .. environment], program));
    }
}
