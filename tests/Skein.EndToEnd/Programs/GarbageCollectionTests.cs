namespace Skein.EndToEnd;

/// <summary>Collections on other threads free nothing that LibTorch is using.</summary>
[Trait("Workers", "Cold")]
public sealed class GarbageCollectionTests
{
    // The runtime's two ways to optimized code: after a method's first calls, as by default but without the delay, or at once.
    private const string Tiered = "DOTNET_TC_CallCountingDelayMs=0 DOTNET_TC_CallCountThreshold=2", Untiered = "DOTNET_TieredCompilation=0";

    [Fact]
    [Trait("Tier", "Quick")]
    public async Task A_temporary_tensor_survives_a_collection_during_its_native_call() =>
        Assert.Equal(["alive True"], await RunAsync(1, Untiered, "backward"));

    [Theory]
    [InlineData(Tiered)]
    [InlineData(Untiered)]
    [Trait("Duration", "Long")]
    public async Task Operators_on_temporaries_are_right_while_another_thread_collects(string compilation) =>
        Assert.Equal(
            Enumerable.Repeat($"results {4096 * 5} {64 * 64 * 64} 4096 64 True", 3000),
            await RunAsync(1, compilation, "operators", "3000"));

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Two_hundred_fits_have_one_checksum_while_another_thread_collects()
    {
        string[] checksums = await RunAsync(1, Tiered, "fits", "200");
        Assert.Equal(200, checksums.Length);
        Assert.Single(checksums.Distinct());
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Two_ranks_train_from_png_files_for_900_steps()
    {
        DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-images-");
        try
        {
            string[] results = await RunAsync(2, Tiered, "images", folder.FullName);
            Assert.Equal(2, results.Length);
            Assert.StartsWith("steps 900 accuracy 1 ", Assert.Single(results.Distinct()), StringComparison.Ordinal);
        }
        finally
        {
            folder.Delete(recursive: true);
        }
    }

    // The allocator overwrites what is freed, so that a use after the free shows.
    private static async Task<string[]> RunAsync(int ranks, string compilation, params string[] scenario)
    {
        string worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");
        IEnumerable<string[]> settings = compilation.Split(' ').Select(static setting => setting.Split('='));
        (string, string?)[] environment = [("MALLOC_PERTURB_", "165"), .. settings.Select(static pair => (pair[0], (string?)pair[1]))];
        await using var job = SkeinProcess.Start(environment, ["launch", "-n", $"{ranks}", "--", "dotnet", worker, .. scenario]);
        Assert.True(await job.ExitAsync() == 0, string.Join('\n', job.Errors));
        return [.. job.Output.Select(static line => line[(line.IndexOf(']') + 1)..].Trim()).Where(static line => line != "joined")];
    }
}
