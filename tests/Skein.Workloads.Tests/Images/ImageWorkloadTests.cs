using System.Formats.Tar;
using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Tests.Images;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Images;
using SkiaSharp;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Images;

public sealed class ImageWorkloadTests : IDisposable
{
    private readonly string root = Directory.CreateTempSubdirectory("skein-images-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_model_learns_images_of_different_sizes_and_predicts_new_ones_in_order()
    {
        Workload workload = ImageWorkload.Create(new PreparedImages(Stripes("train", 20)));
        using var model = await TrainAsync(workload, steps: 40);
        ModelFolder.Write($"{root}/model", ModelDescription.Of(workload, "cnn"), model);

        using var predictor = TrainedModel.LoadPredictor($"{root}/model");
        string test = Stripes("test", 3);
        Assert.Equal(6, predictor.Predict(test, $"{root}/out.csv", new() { Workers = 2 }));
        TableBatch rows = Table.Open($"{root}/out.csv").Read(new("path", ColumnKind.Text), new("prediction", ColumnKind.Text)).Single();
        string[] labels = ["across", "across", "across", "down", "down", "down"];
        Assert.Equal(labels.Select((label, i) => Path.Join(test, label, $"{i % 3}.png")), rows[0].Texts.ToArray());
        Assert.Equal(labels, rows[1].Texts.ToArray());
        Assert.Equal(1, predictor.Evaluate(test).Metrics()["accuracy"]);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Training_is_the_same_from_memory_from_files_from_a_shard_and_in_other_micro_batches()
    {
        string folder = Stripes("train", 10), shard = $"{root}/all.tar";
        await using (var tar = new TarWriter(File.Create(shard)))
        {
            // The classes alternate, unlike in the folders.
            foreach (ImageEntry image in ImageSet.Open(folder)
                .OrderBy(static image => Path.GetFileName(image.Path), StringComparer.Ordinal))
            {
                tar.WriteEntry(image.Path, Path.GetRelativePath(folder, image.Path).Replace('\\', '/'));
            }
        }

        using var kept = await TrainAsync(ImageWorkload.Create(new PreparedImages(folder), ImageAugmentation.Flip), 5);
        using var read =
            await TrainAsync(ImageWorkload.Create(new PreparedImages(shard, new() { CacheBytes = 0 }), ImageAugmentation.Flip), 5);
        using var split = await TrainAsync(ImageWorkload.Create(new PreparedImages(folder), ImageAugmentation.Flip), 5, microBatches: 3);
        using var plain = await TrainAsync(ImageWorkload.Create(new PreparedImages(folder), ImageAugmentation.None), 5);
        Assert.Equal(ParameterChecksum.Of(kept), ParameterChecksum.Of(read));
        Assert.InRange(Distance(kept, split), 0, 1e-5);
        Assert.InRange(Distance(kept, plain), 1e-3, 1);
    }

    [Fact]
    public async Task Statistics_come_from_the_training_images_and_evaluation_is_not_augmented()
    {
        foreach ((string name, int shade) in new[] { ("train/a/1", 51), ("train/b/1", 153), ("val/a/1", 255) })
        {
            TestImages.Save(
                $"{root}/{name}.png", TestImages.Encode(12, 24, (_, x) => TestImages.Gray(name[0] == 'v' && x == 0 ? 0 : shade)));
        }

        var images = new PreparedImages(root);
        Assert.Equal(new ImageShape(12, 24, 1), images.Preprocessing.Shape);
        Assert.Equal(0.4, Assert.Single(images.Preprocessing.Mean), 1e-9);
        Assert.Equal(0.2, Assert.Single(images.Preprocessing.Deviation), 1e-9);
        using TrainingData data = await ImageWorkload.Create(images).LoadAsync(TestContext.Current.CancellationToken);
        using var scope = NewDisposeScope();
        Assert.Equal([-2, 3, 3],
            data.Test.Gather([0], CPU).Features[0, 0, 5].contiguous().data<float>().Take(3).Select(static v => MathF.Round(v, 4)));
    }

    [Theory]
    [InlineData("down/broken.jpg")]
    [InlineData("unlabeled.png")]
    public void A_bad_image_is_named_or_skipped_and_counted(string name)
    {
        string folder = Stripes("train", 5);
        byte[] image = TestImages.Encode(40, 40, static (y, x) => TestImages.Gray(x * y), jpeg: true);
        TestImages.Save($"{folder}/{name}", name.Contains('/') ? image[..^100] : image);
        name = name.Replace('/', Path.DirectorySeparatorChar);
        Assert.Contains(Path.Join(folder, name), Assert.Throws<InvalidDataException>(() => new PreparedImages(folder)).Message);
        var images = new PreparedImages(folder, new() { SkipBadImages = true });
        Assert.Equal((8, 2), (images.Training.Classes.Count, images.Validation.Classes.Count));
        Assert.Contains(images.Notices, notice => notice.Contains("skipped 1 ") && notice.Contains(name));
    }

    [Theory]
    [InlineData("cnn", 1, 1)]
    [InlineData("cnn", 3, 200)]
    [InlineData("resnet18", 50, 33)]
    public void Models_take_any_size(string name, int height, int width)
    {
        using var scope = NewDisposeScope();
        using var model = ImageModels.Create(name, new(height, width, 3), classes: 5);
        Assert.Equal([2, 5], model.call(zeros(2, 3, height, width)).shape);
    }

    private static double Distance(nn.Module first, nn.Module second)
    {
        using var scope = NewDisposeScope();
        return first.parameters().Zip(second.parameters(), static (a, b) => (a - b).abs().max().item<float>()).Max();
    }

    private static async Task<nn.Module<Tensor, Tensor>> TrainAsync(Workload workload, int steps, int microBatches = 1)
    {
        using TrainingData data = await workload.LoadAsync();
        nn.Module<Tensor, Tensor> model = workload.CreateModel("cnn", seed: 1);
        using var optimizer = optim.SGD(model.parameters(), 0.05);
        var trainer =
            new Trainer(model, optimizer, workload.Loss) { BatchSize = 12, MaxSteps = steps, GradientAccumulation = microBatches };
        await trainer.FitAsync(data.Train, epochs: 100);
        return model;
    }

    private string Stripes(string name, int perClass)
    {
        for (int i = 0; i < 2 * perClass; i++)
        {
            (int side, bool down) = (12 + (2 * (i % 3)), i >= perClass);
            SKColor ink = i % 2 == 0 ? new SKColor(200, 30, (byte)(9 * i)) : TestImages.Gray(3 * i);
            TestImages.Save(
                $"{root}/{name}/{(down ? "down" : "across")}/{i % perClass}.png",
                TestImages.Encode(side, side, (y, x) => ((down ? x : y) + i) % 5 < 2 ? ink : SKColors.White));
        }

        return $"{root}/{name}";
    }
}
