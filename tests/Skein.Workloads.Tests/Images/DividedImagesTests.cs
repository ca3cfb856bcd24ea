using Skein.Data.Images;
using Skein.Data.Migrations;
using Skein.Data.Prediction;
using Skein.Data.Tests;
using Skein.Data.Tests.Images;
using Skein.Training.Data;
using Skein.Workloads.Images;
using Skein.Workloads.Recovery;
using SkiaSharp;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Images;

/// <summary>Ranks against one process. An image's first byte is its number.</summary>
public sealed class DividedImagesTests : IDisposable
{
    private const int Side = 12;

    private static readonly ImageTask Small = new() { NeedsAllImages = false, Rules = DataRuleSet.Latest };
    private static readonly ImageTask Large = Small with { Large = (1, 1) };

    private readonly string root = Directory.CreateTempSubdirectory("skein-images-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Theory]
    [InlineData(true, 1 << 20)]
    [InlineData(true, 0)]
    [InlineData(false, 1 << 20)]
    public void Ranks_have_the_batches_of_one_process(bool isLarge, int cacheBytes)
    {
        (string path, ImageTask task) = (Save("all", 0, 60), isLarge ? Large : Small);
        var alone = new PreparedImages(path, task);
        PreparedImages[] ranks =
            ThreadGroup.Run(3, group => new PreparedImages(path, task with { Group = group, CacheBytes = cacheBytes }));
        if (cacheBytes > 0) Directory.Delete(path, recursive: true);

        Assert.All(ranks, rank => Assert.Equal(alone.Preprocessing.ToJson().ToJsonString(), rank.Preprocessing.ToJson().ToJsonString()));
        Assert.Equal(Features(alone), isLarge ? ranks.SelectMany(Features) : Features(ranks[1]));
        Assert.All(ranks, rank =>
        {
            (int first, int count) = Training(rank).Owned;
            Assert.Equal(cacheBytes > 0 ? count : 0, rank.Training.Scanned.Count(static image => image.Pixels is not null));
            // Batch normalization needs every class on every rank.
            Assert.Equal([0, 1, 2], rank.Training.Classes.Skip(first).Take(count).Distinct().Order());
        });
    }

    [Theory]
    [InlineData(1 << 20)]
    [InlineData(0)]
    [Trait("Tier", "Full")]
    public void Images_that_follow_the_batch_shares_are_augmented_as_in_one_process(int cacheBytes)
    {
        string path = Save("all", 0, 60);
        float[][] expected = [.. Features(new PreparedImages(path, Large)).Chunk(3 * Side * Side)];

        long[][] held = ThreadGroup.Run(3, group =>
        {
            using var scope = NewDisposeScope();
            ImageDataset images = Training(new PreparedImages(path, Large with { Group = group, CacheBytes = cacheBytes }));
            using var loans = new RowLoans(images, group, $"{root}/cache");
            var epoch = loans.Move(BatchPartition.CreateEqual(6, 3, 1).Parse("1,2,3"))!.ForEpoch(seed: 1, epoch: 2);
            long[] all = [.. Enumerable.Range(0, images.Count)];
            long[] local = all[..epoch.KeepLocal(all)];
            Assert.Equal(local.SelectMany(image => expected[image]), epoch.Gather(local, CPU).Features.contiguous().data<float>());
            return local;
        });

        Assert.Equal([expected.Length / 6, expected.Length / 3, expected.Length / 2], held.Select(static rank => rank.Length));
        Assert.Equal(Enumerable.Range(0, expected.Length), held.SelectMany(static rank => rank).Order().Select(static image => (int)image));
        Assert.Empty(Directory.GetFiles($"{root}/cache"));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void Hosts_with_their_own_images_have_the_split_of_the_union(bool isLarge)
    {
        ImageTask task = (isLarge ? Large : Small) with { TestData = Save("test", 100, 1) };
        var alone = new PreparedImages(Save("all", 0, 60), task);
        string[] hosts = [Save("a", 0, 15), Save("b", 15, 45)];
        PreparedImages[] ranks = ThreadGroup.Run(3, group => new PreparedImages(hosts[group.Rank / 2], task with { Group = group }), 2);

        Assert.Equal(Numbers(alone).Order(), (isLarge ? ranks.SelectMany(Numbers) : Numbers(ranks[2])).Order());
        Assert.All(ranks, rank => Assert.Equal(alone.Target.Labels, rank.Target.Labels));
        Assert.All(ranks, static rank => Assert.Single(rank.Test!.Classes));

        static IEnumerable<byte> Numbers(PreparedImages images) => images.Training.Scanned.Skip(Training(images).Owned.First)
            .Take(Training(images).Owned.Count).Select(static image => image.Pixels![0]);
    }

    [Theory]
    [InlineData("missing")]
    [InlineData("relabeled")]
    [InlineData("changed")]
    public void Hosts_whose_images_differ_are_refused(string difference)
    {
        string[] hosts = [Save("a", 0, 30), Save("b", 0, 30)];
        Prepare();
        string file = $"{hosts[1]}/0/19.png";
        if (difference == "changed") File.WriteAllBytes(file, new byte[new FileInfo(file).Length]);
        else File.Move(file, difference == "missing" ? $"{root}/19.png" : $"{hosts[1]}/1/19.png");
        Assert.Contains("--local-data", Assert.Throws<InvalidDataException>(Prepare).Message);

        void Prepare() => ThreadGroup.Run(2, group => new PreparedImages(hosts[group.Rank], Small with { Group = group }));
    }

    [Fact]
    public void Every_rank_names_the_first_bad_image()
    {
        string path = Save("all", 0, 30);
        for (int number = 7; number < 11; number++) File.WriteAllBytes($"{path}/0/{number}.png", [1]);
        ThreadGroup.Run(3, group =>
        {
            ImageTask task = Large with { Group = group };
            Assert.Matches(@"[/\\]7\.png", Assert.Throws<InvalidDataException>(() => new PreparedImages(path, task)).Message);
            Assert.Matches(@"skipped 4 .*\b7\.png", Assert.Single(new PreparedImages(path, task with { SkipBadImages = true }).Notices));
            return true;
        });
    }

    [Fact]
    public void Ranks_predict_each_image_once_and_get_the_whole_score()
    {
        string path = Save("all", 0, 100);
        int predicted = 0;
        using var predictor = new ImagePredictor(new(1, 1, 1), new PreparedImages(path).Target, pixels =>
        {
            Interlocked.Add(ref predicted, pixels.Length);
            return [.. pixels.SelectMany(static _ => (float[])[0.2f, 0.2f, 0.6f])];
        });
        TaskScore[] scores = ThreadGroup.Run(3, group => predictor.Score(path, new() { Group = group }));
        Assert.Equal(100, predicted);
        Assert.All(scores, static score => Assert.Equal(0.6, score.Metrics["accuracy"], 1e-9));
    }

    private static ImageDataset Training(PreparedImages images) => ImageData.Of(images, ImageAugmentation.Flip).Training;

    private static float[] Features(PreparedImages images)
    {
        using var scope = NewDisposeScope();
        var epoch = Training(images).ForEpoch(seed: 1, epoch: 2);
        return [.. epoch.Gather([.. Enumerable.Range(epoch.Owned.First, epoch.Owned.Count)], CPU).Features.contiguous().data<float>()];
    }

    private string Save(string name, int first, int count)
    {
        foreach (int n in Enumerable.Range(first, count))
        {
            byte[] png = TestImages.Encode(Side, Side, (y, x) => n % 2 == 0 ? TestImages.Gray(n + x) : new SKColor((byte)n, (byte)y, 0));
            TestImages.Save($"{root}/{name}/{Math.Min(n / 20, 2)}/{n}.png", png);
        }

        return $"{root}/{name}";
    }
}
