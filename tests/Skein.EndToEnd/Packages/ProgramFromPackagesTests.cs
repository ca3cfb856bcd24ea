using System.Globalization;
using Skein.TestKit;
using static Skein.EndToEnd.Packages.SmallPrograms;

namespace Skein.EndToEnd.Packages;

/// <summary>Programs of users in repositories of their own.</summary>
[Trait("Tries", "Published")]
[Trait("Platform", "Unix")]
public sealed class ProgramFromPackagesTests(PackageFeed feed) : IClassFixture<InstalledFeed>
{
    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_LibTorch_that_is_missing_or_not_TorchSharps_is_named_when_the_program_is_built()
    {
        string lacks = await feed.WriteProgramAsync("lacks", Sum, "", TrainingPackage);
        string arm = await feed.WriteProgramAsync(
            "arm", Sum, "<RuntimeIdentifier>linux-arm64</RuntimeIdentifier><UseAppHost>false</UseAppHost>", TrainingPackage);
        string other = await feed.WriteProgramAsync("other", Sum, "", TrainingPackage, (LibTorch, "2.9.9"));
        string solution = feed.WriteSolution(
            "refused", ((string[])[lacks, arm, other]).Select(static folder => Directory.GetFiles(folder, "*.csproj").Single()));
        (int code, string[] output, _) =
            await feed.RunAsync("dotnet", lacks, [], "build", solution, "-c", "Release", "-v", "q", "-m:1", "--nologo");
        Assert.Equal(1, code);
        Assert.All(
            [
                $"error SKEIN001: lacks .* dotnet add package {LibTorch} --version {LibTorchVersion}",
                "error SKEIN002: .* linux-arm64",
                $"error SKEIN003: other .* {LibTorch} 2.9.9.* {LibTorchVersion}",
            ],
            error => Assert.Matches(error, string.Join('\n', output)));

        // The command says the same in the program's folder.
        (code, output, _) = await feed.RunAsync(feed.Tool, lacks, [], "doctor");
        Assert.Equal(1, code);
        Assert.Contains(output, line => line.Contains("lacks.csproj", StringComparison.Ordinal));
        Assert.Contains(
            output, line => line.Contains($"dotnet add package {LibTorch} --version {LibTorchVersion}", StringComparison.Ordinal));
        (code, output, _) = await feed.RunAsync(feed.Tool, other, [], "doctor");
        Assert.Equal(1, code);
        Assert.Contains(output, line => line.Contains($"other.csproj references {LibTorch} 2.9.9", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Without_LibTorch_anywhere_each_of_two_ranks_says_so_in_one_line_and_copies_nothing()
    {
        string program = await feed.ProgramAsync("nowhere"), folder = Path.GetDirectoryName(program)!;
        string[] before = Directory.GetFileSystemEntries(folder);
        string empty = feed.MakeFolder("empty");
        for (int again = 0; again < 2; again++)
        {
            (int code, string[] output, string[] errors) = await feed.RunAsync(
                feed.Tool, empty, [("HOME", empty), ("NUGET_FALLBACK_PACKAGES", null)], "launch", "-n", "2", "--", "dotnet", program);
            Assert.Equal(1, code);
            Assert.Empty(output);
            Assert.Contains(
                errors, line => line.EndsWith($"dotnet add package {LibTorch} --version {LibTorchVersion}", StringComparison.Ordinal));
            Assert.DoesNotContain(errors, line => line.Contains("   at ", StringComparison.Ordinal));
            Assert.Equal(before, Directory.GetFileSystemEntries(folder));
        }
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Only_ranks_have_their_process_tuned()
    {
        string alone = await SumAsync("sums");
        Assert.StartsWith("sum 3, ", alone, StringComparison.Ordinal);
        Assert.EndsWith("Interactive", alone, StringComparison.Ordinal);

        // Started by hand or by another's launcher, ranks divide the cores too.
        int share = Math.Max(1, Core.Platform.PhysicalCores.Usable / 2);
        string rank = await SumAsync("sums", ("RANK", "0"), ("WORLD_SIZE", "2"), ("LOCAL_RANK", "0"), ("LOCAL_WORLD_SIZE", "2"));
        Assert.Equal(string.Create(CultureInfo.InvariantCulture, $"sum 3, threads {share}, Batch"), rank);

        Assert.EndsWith("Interactive", await SumAsync("service", ("RANK", "0"), ("WORLD_SIZE", "1")), StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_program_in_FSharp_works_as_well() => Assert.Equal("sum 3", await SumAsync("fsharp"));

    [Fact]
    [Trait("Duration", "Long")]
    public async Task TorchVision_reads_and_writes_images_beside_Skein()
    {
        // Two pixels, (10, 20, 30) and (40, 50, 60), encoded by zlib and not by Skia.
        string image = Path.Combine(feed.MakeFolder("images"), "two.png"), program = await feed.ProgramAsync("vision");
        await File.WriteAllBytesAsync(image, Convert.FromBase64String(
            "iVBORw0KGgoAAAANSUhEUgAAAAIAAAABCAIAAAB7QOjdAAAAD0lEQVR4nGPgEpHTMLIBAAI3ANNbVlHYAAAAAElFTkSuQmCC"));
        Assert.Equal(["3 1 2", "10 40 20 50 30 60", "10 40 20 50 30 60"], await feed.DotnetAsync(feed.Home, [], program, image));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_program_with_a_project_reference_may_use_TorchSharp_first()
    {
        string folder = feed.MakeFolder("referencing");
        await File.WriteAllTextAsync(Path.Combine(folder, "Program.cs"), Sum);
        await File.WriteAllTextAsync(Path.Combine(folder, "referencing.csproj"), $"""
            <Project Sdk="Microsoft.NET.Sdk">
              <ItemGroup>
                <!-- Skein.Training comes through this one. -->
                <ProjectReference Include="{Repository.PathOf("src/Skein.Workloads/Skein.Workloads.csproj")}" />
                <PackageReference Include="{LibTorch}" Version="{LibTorchVersion}" />
              </ItemGroup>
            </Project>
            """);
        // Other tests are using the checkout's build, so it is neither restored nor built again.
        await feed.DotnetAsync(folder, [], "build", "-c", "Release", "-v", "q", "--no-dependencies", "-p:RestoreRecursive=false");

        // Only the startup hook can have tuned a rank that never calls Skein.
        string[] output = await feed.DotnetAsync(folder, [("RANK", "0"), ("WORLD_SIZE", "1")], "bin/Release/net11.0/referencing.dll");
        Assert.Equal("sum 3, threads 1, Batch", Assert.Single(output));
    }

    [Theory]
    // Its model begins as it happens to.
    [InlineData("QuickStart", 0.04)]
    [InlineData("OwnLoop", 0)]
    [InlineData("OwnData", 0)]
    [InlineData("OwnStrategy", 0)]
    [InlineData("ParameterServers", 0)]
    [InlineData("Federated", 0)]
    [Trait("Duration", "Long")]
    public async Task A_sample_that_is_built_from_packages_says_what_it_says_in_the_checkout(string sample, double tolerance)
    {
        string program = await feed.ProgramAsync(sample);
        string here = await SampleTests.AloneAsync(sample);
        string there = Assert.Single(await feed.DotnetAsync(Path.GetDirectoryName(program)!, [], program));
        double[] expected = SampleTests.Numbers(here);
        Assert.Equal(expected.Length, SampleTests.Numbers(there).Length);
        Assert.All(SampleTests.Numbers(there), (number, i) => Assert.Equal(expected[i], number, tolerance));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task The_service_that_is_built_from_packages_trains_and_its_process_is_left_alone()
    {
        string program = await feed.ProgramAsync("HostedService");
        Assert.DoesNotContain(
            "System.GC.Concurrent", await File.ReadAllTextAsync(Path.ChangeExtension(program, "runtimeconfig.json")),
            StringComparison.Ordinal);
        string folder = feed.MakeFolder("service");
        using var database = new RentDatabase(folder, postgres: null);
        await using RentService service = await RentService.StartAsync(program, folder, [], "--Job:Workers=2");
        await database.AddBatchAsync();
        await service.WaitForAsync("Serving version 1,");
        RentDatabase.Flat flat = RentDatabase.FlatNear(rental: 1);
        Assert.Equal(RentDatabase.RentOf(flat), (await service.AskAsync(flat)).Rent!.Value, tolerance: 100);
        service.Process.Signal(SkeinProcess.Terminate);
        Assert.Equal(0, await service.Process.ExitAsync());
    }

    [Fact]
    public async Task The_templates_program_trains_on_two_processes_as_on_one()
    {
        string program = await feed.ProgramAsync("Mine"), folder = feed.MakeFolder("Mine");
        string alone = Assert.Single(await feed.DotnetAsync(folder, [], program));
        Assert.StartsWith("1 ranks, 1000 steps, accuracy 0.9", alone, StringComparison.Ordinal);

        await feed.DotnetAsync(folder, [], "tool", "restore");
        string[] output = await feed.DotnetAsync(folder, [], "skein", "launch", "-n", "2", "--", "dotnet", program);
        Assert.Equal($"[0] 2{alone[1..]}", Assert.Single(output));
        Assert.True(new FileInfo(Path.Combine(folder, "model.dat")).Length > 10_000);

        output = await feed.DotnetAsync(
            folder, [], "skein", "train", "spirals", "--workloads", program, "--workers", "2", "--strategy", "sharded", "--epochs", "1",
            "--json");
        Assert.Equal(50, TrainingResult.Parse(output[^1]).GetProperty("steps").GetInt32());
    }

    /// <summary>What one of <see cref="SmallPrograms"/> says.</summary>
    private async Task<string> SumAsync(string name, params (string, string?)[] environment)
    {
        string program = await feed.ProgramAsync(name);
        return Assert.Single(
            await feed.DotnetAsync(Path.GetDirectoryName(program)!, [("OMP_NUM_THREADS", null), .. environment], program));
    }
}
