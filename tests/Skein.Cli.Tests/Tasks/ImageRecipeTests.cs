using Skein.Cli.Tests.Faults;
using Skein.Data.Tests.Images;
using Skein.Workloads;
using Skein.Workloads.Images;

namespace Skein.Cli.Tests;

public sealed class ImageRecipeTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-image-recipe-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(400, 28, 96, 0.9524)]
    [InlineData(4800, 5, 96, 0.5333)]
    [InlineData(960_000, 4, 192, 0.005)]
    public void More_images_get_fewer_epochs_and_less_weight_decay(int images, int epochs, int batch, double decay)
    {
        Hyperparameters settings = CnnRecipe.Choose(images, new(96, 96, 3), classes: 3)!.Settings;

        Assert.Equal((epochs, batch, decay), (settings.Epochs, settings.BatchSize, settings.WeightDecay));
    }

    [Theory]
    [InlineData(577, 120)]
    [InlineData(481, 72)]
    [InlineData(584, 96)]
    public void The_batch_size_avoids_a_tiny_last_batch(int images, int batch) =>
        Assert.Equal(batch, CnnRecipe.Choose(images, new(32, 32, 3), classes: 3)!.Settings.BatchSize);

    [Theory]
    [InlineData(399, 32, 3)]
    [InlineData(5000, 129, 3)]
    [InlineData(5000, 32, 2)]
    public void Few_or_large_images_and_two_classes_keep_adamw(int images, int side, int classes) =>
        Assert.Null(CnnRecipe.Choose(images, new(side, side, 3), classes));

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(null, 96)]
    [InlineData("adamw", 48, Traits = ["Duration", "Long"])]
    public async Task A_folder_trains_with_muon_by_default_and_resumes_on_two_workers(string? optimizer, int batch)
    {
        var job = new JobSpec { Workload = WriteStripes(), Optimizer = optimizer, Epochs = 4, Seed = 1 };
        TrainSummary whole = (await new JobRunner().RunAsync(job with { RunDirectory = Path.Combine(folder, "whole") })).Summary!;
        job = job with { RunDirectory = Path.Combine(folder, "paused") };
        await new JobRunner().RunAsync(job with { PauseAt = 0.5 });

        await using (var cluster = new ThreadCluster(job with { Resume = true, Strategy = "ddp" }, workers: 2))
        {
            Assert.All(await cluster.RunAsync(), Assert.Null);
        }

        TrainSummary resumed = TrainSummary.Read(job.RunDirectory)!;
        Assert.Equal(batch, resumed.GlobalBatchSize);
        Assert.Equal(whole.Steps / 2, resumed.ResumedFromStep);
        Assert.Equal(whole.TestLoss, resumed.TestLoss, tolerance: 1e-3);
        Assert.Equal(1, resumed.TestAccuracy);
    }

    private string WriteStripes()
    {
        var noise = new Random(1);
        string root = Path.Combine(folder, "stripes");
        for (int image = 0; image < 600; image++)
        {
            int direction = image % 3;
            byte[] file = TestImages.Encode(
                4, 4, (y, x) => TestImages.Gray((new[] { x, y, x + y }[direction] % 2 * 150) + noise.Next(100)));
            TestImages.Save(Path.Combine(root, $"direction-{direction}", $"{image}.png"), file);
        }

        return root;
    }
}
