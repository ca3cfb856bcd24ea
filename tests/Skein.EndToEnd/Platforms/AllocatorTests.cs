using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd.Platforms;

/// <summary>Jobs under another allocator than glibc's, as PyTorch's tuning guide advises.</summary>
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class AllocatorTests
{
    [Fact]
    public async Task Trees_under_jemalloc_keep_all_rows_on_each_worker_and_learn_as_under_glibc()
    {
        string[] job = [Repository.PathOf("data/penguins.csv"), "--target", "species", "--model", "trees"];
        JsonElement expected = await TrainingResult.RunAsync(job);

        await using var workers = SkeinProcess.Start([("LD_PRELOAD", "libjemalloc.so.2")], ["train", .. job, "--workers", "2", "--json"]);
        JsonElement result = await TrainingResult.OfAsync(workers);

        Assert.Contains(workers.Errors, static line => line.Contains("grows the trees from all rows", StringComparison.Ordinal));
        Assert.Equal(expected.Losses(), result.Losses());
        Assert.Equal(expected.GetProperty("test_loss").GetDouble(), result.GetProperty("test_loss").GetDouble());
    }
}
