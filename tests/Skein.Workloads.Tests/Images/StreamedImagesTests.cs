using Skein.Data.Images;
using Skein.Data.Migrations;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Data.Tests.Images;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads.Images;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Images;

/// <summary>Ranks against one process, and both against the numbers and labels that the files were written with.</summary>
[Trait("Tier", "Full")]
public sealed class StreamedImagesTests : IDisposable
{
    private const int Images = 2800, Classes = 4, Batch = 97, Pixels = TestShards.Side * TestShards.Side;

    private static readonly ImageTask Streamed = new() { NeedsAllImages = false, Streamed = new(1, 1, 1), Rules = DataRuleSet.Latest };

    private readonly string root = Directory.CreateTempSubdirectory("skein-streamed-").FullName;

    public void Dispose() => Directory.Delete(root, recursive: true);

    [Theory]
    [InlineData(".tar", new[] { 900, 100, 500, 300, 50, 450, 499, 1 })]
    [InlineData(".tar.gz", new[] { 1000, 900, 900 })]
    [InlineData(".tar", new[] { Images })]
    [InlineData("", new[] { Images })]
    public void Every_batch_has_the_same_images_of_all_classes_on_any_number_of_ranks(string extension, int[] sizes)
    {
        string path = extension == "" ? SaveFolder() : SaveShards("set", sizes, TestShards.Encode, extension);
        ImageData alone = Open(path, Streamed);
        int[][] expected = ReadEpoch(alone);
        int[] heldOut = ReadAll(alone, alone.Validation);

        Assert.Equal(Enumerable.Range(0, Images), expected.SelectMany(static batch => batch).Concat(heldOut).Order());
        Assert.InRange(heldOut.Length, 0.17 * Images, 0.23 * Images);
        Assert.InRange(expected[^1].Length, 1, Batch - 1);
        Assert.All(expected[..^1], static batch => Assert.All(
            Enumerable.Range(0, Classes), label => Assert.InRange(batch.Count(number => LabelOf(number) == label), 10, 40)));
        foreach (int size in (int[])[2, 3, 4])
        {
            var ranks = ThreadGroup.Run(size, group =>
            {
                ImageData data = Open(path, Streamed with { Group = group });
                Assert.Equal(alone.Training.Checksum, data.Training.Checksum);
                Assert.Equal(data.Training.RowPartition is null, data.Findings.Any(static one => one.Code == "undivided-rows"));
                Assert.Equal(alone.Preprocessing.ToJson().ToJsonString(), data.Preprocessing.ToJson().ToJsonString());
                return (Batches: ReadEpoch(data), HeldOut: ReadAll(data, data.Validation), data.Training.RowPartition);
            });

            // One shard is not worth dealing, so the sampler divides each batch.
            bool isOneShard = extension != "" && sizes.Length == 1;
            Assert.Equal(isOneShard, ranks[0].RowPartition is null);
            if (isOneShard) ranks = ranks[^1..];
            Assert.Equal(heldOut, ranks.SelectMany(static rank => rank.HeldOut));
            Assert.All(expected, (batch, step) => Assert.Equal(batch.Order(), ranks.SelectMany(rank => rank.Batches[step]).Order()));
        }
    }

    [Theory]
    [InlineData(20_000, 2, 1.001)]
    [InlineData(20_000, 0.1, 1.2)]
    [InlineData(0, 0.1, 1.2)]
    public void Ranks_download_only_their_own_shards(int padding, double cacheShare, double maxDownloaded)
    {
        string folder = SaveShards("set", [.. Enumerable.Repeat(Images / 8, 8)], number => Pad(number, padding));
        long bytes = new DirectoryInfo(folder).GetFiles().Sum(static file => file.Length);
        string scheme = $"s{Guid.NewGuid():N}";
        // The ranks are threads, so they share one cache, which they do not reckon with.
        var store = new TestShards.Store(scheme, folder) { Cache = new($"{root}/cache", (long)(cacheShare * bytes)) };
        ObjectStore.Register(scheme, store);

        int[] shardsOfRanks = ThreadGroup.Run(4, group =>
        {
            ImageData data = Open($"{scheme}://bucket/", Streamed with { Group = group, CacheBytes = 0 });
            int[] numbers = [.. ReadEpoch(data).SelectMany(static batch => batch), .. ReadAll(data, data.Validation)];
            // The final score reads the held-out images again.
            Assert.Equal(numbers[^data.Validation.Owned.Count..], ReadAll(data, data.Validation));
            return numbers.DistinctBy(static number => number / (Images / 8)).Count();
        });

        Assert.Equal([2, 2, 2, 2], shardsOfRanks);
        Assert.InRange(store.Downloaded, 0.9 * bytes, maxDownloaded * bytes);
    }

    [Fact]
    public void Identical_files_stay_on_one_side_and_are_marked_in_test_data()
    {
        // The padding gives all files one length and one end, so only their content tells them apart.
        static byte[] Alike(int number) => [.. TestShards.Encode(number), .. new byte[400 - TestShards.Encode(number).Length]];
        string copied = SaveShards("copied", [200, 200, 200], static number => TestShards.Encode(number % 150));
        string training = SaveShards("training", [100, 100], Alike);
        string test = SaveShards("test", [10], number => Alike(number < 3 ? number : 1000 + number));

        var ranks = ThreadGroup.Run(3, group =>
        {
            ImageData drawn = Open(copied, Streamed with { Group = group });
            ImageData tested = Open(training, Streamed with { Group = group, TestData = test });
            Assert.Contains(drawn.Findings, static notice => notice.Code == "score-caveat");
            Assert.Contains(tested.Findings, static notice => notice.Code == "duplicate-leakage");
            Assert.Equal(ReadAll(tested, tested.Test!).Select(static number => number < 3), tested.Audit.Seen);
            return (Trained: ReadAll(drawn, drawn.Training), HeldOut: ReadAll(drawn, drawn.Validation),
                Kept: (int[])[.. ReadAll(tested, tested.Training), .. ReadAll(tested, tested.Validation)]);
        });

        Assert.Empty(ranks.SelectMany(static rank => rank.Trained).Intersect(ranks.SelectMany(static rank => rank.HeldOut)));
        Assert.Equal(Enumerable.Range(0, 200), ranks.SelectMany(static rank => rank.Kept).Order());
    }

    [Fact]
    public void Too_few_different_images_get_a_warning()
    {
        ImageData data = Open(SaveShards("set", [Images], static number => TestShards.Encode(LabelOf(number))), Streamed);
        Assert.Contains(data.Findings, static notice => notice.Code == "duplicate-leakage");
        Assert.InRange(data.Validation.Count, 0.17 * Images, 0.23 * Images);
    }

    [Fact]
    public void Batch_norm_gets_all_classes_from_sorted_shards()
    {
        string path = SaveShards("set", [700, 700, 700, 700], TestShards.Encode);
        ImageData[] ranks = ThreadGroup.Run(4, group => Open(path, Streamed with { Group = group, NormalizesBatches = true }));
        Assert.All(ranks, static rank => Assert.Null(rank.Training.RowPartition));
        Assert.Equal(Classes, ReadEpoch(ranks[3])[0][..(Batch / 4)].Select(LabelOf).Distinct().Count());
    }

    [Fact]
    public void Earlier_rules_list_the_whole_set()
    {
        Assert.Null(ImageClassificationTask.SettingsOf(new TaskOptions { DataRules = 4 }).Streamed);
        Assert.NotNull(ImageClassificationTask.SettingsOf(new TaskOptions { DataRules = 5 }).Streamed);
    }

    [Theory]
    [InlineData(Batch)]
    [InlineData(Images)]
    public async Task Damaged_image_is_named_after_a_checkpoint_from_which_skipping_resumes(int batchSize)
    {
        int damaged = ReadEpoch(Open(SaveShards("set", [1400, 1400], TestShards.Encode), Streamed))[10][0];
        string path = SaveShards("set", [1400, 1400], Damage(damaged));
        long steps = 0;

        var error = await Assert.ThrowsAsync<InvalidDataException>(() => TrainAsync("run", skips: false));
        Assert.Contains($".tar/{damaged}.png", error.Message);
        Assert.InRange(steps, 1, 11);
        Assert.Equal(steps, new CheckpointFolder(new CheckpointOptions($"{root}/run").Storage).CompletedSteps().Max());
        Assert.Equal(await TrainAsync("whole", skips: true), await TrainAsync("run", skips: true));

        async Task<float[]> TrainAsync(string run, bool skips)
        {
            using var model = Workload.Seeded(1, static () => nn.Sequential(nn.Flatten(), nn.Linear(Pixels, Classes)));
            using var optimizer = optim.SGD(model.parameters(), 0.05);
            var trainer = new Trainer(model, optimizer, static (output, labels) => nn.functional.cross_entropy(output, labels))
            {
                BatchSize = batchSize,
                Seed = 1,
                Checkpoints = new($"{root}/{run}") { Resume = true },
                StepCompleted = _ => steps++,
            };
            await trainer.FitAsync(Open(path, Streamed with { SkipBadImages = skips }).Training, epochs: 1);
            return [.. model.parameters().First().data<float>()];
        }
    }

    [Fact]
    public void Damaged_held_out_image_is_named_or_left_out()
    {
        ImageData intact = Open(SaveShards("set", [400, 400], TestShards.Encode), Streamed);
        int[] heldOut = ReadAll(intact, intact.Validation);
        string path = SaveShards("set", [400, 400], Damage(heldOut[5]));

        ImageData refusing = Open(path, Streamed);
        var error = Assert.Throws<InvalidDataException>(() => ReadAll(refusing, refusing.Validation));
        Assert.Contains($".tar/{heldOut[5]}.png", error.Message);
        Assert.Throws<InvalidDataException>(() => Open(path, Streamed with { DividesModel = true }));
        ImageData skipping = Open(path, Streamed with { SkipBadImages = true });
        Assert.Equal(heldOut.Except([heldOut[5]]), ReadAll(skipping, skipping.Validation));
        Assert.Equal(refusing.Training.Checksum, skipping.Training.Checksum);
    }

    [Fact]
    public void No_image_stands_in_for_a_file_that_is_replaced_or_removed_during_the_run()
    {
        ImageData data = Open(SaveFolder(400), Streamed with { SkipBadImages = true });
        int number = ReadAll(data, data.Training)[0];
        string file = $"{root}/set/{number % 2}/{number}.png";

        File.WriteAllBytes(file, TestShards.Encode(Images));
        Assert.Contains($"{number}.png", Assert.Throws<IOException>(() => ReadAll(data, data.Training)).Message);
        File.Delete(file);
        Assert.Contains($"{number}.png", Assert.Throws<IOException>(() => ReadAll(data, data.Training)).Message);
    }

    [Fact]
    public void Checksum_of_a_folder_too_long_to_pin_changes_with_a_held_out_image()
    {
        ImageTask unpinned = Streamed with { Streamed = new(1, 1, 1) { MaxPinnedFiles = 10 } };
        ImageData before = Open(SaveFolder(400), unpinned);
        Assert.Equal(Open($"{root}/set", Streamed).Training.Checksum, before.Training.Checksum);
        int number = ReadAll(before, before.Validation)[0];

        File.WriteAllBytes($"{root}/set/{number % 2}/{number}.png", TestShards.Encode(1000));
        ImageData after = Open($"{root}/set", unpinned);

        Assert.Equal(before.Training.Count, after.Training.Count);
        Assert.NotEqual(before.Training.Checksum, after.Training.Checksum);
    }

    [Fact]
    public async Task Pinned_folder_stays_pinned_when_it_outgrows_the_limit()
    {
        ImageTask task = Streamed with { Streamed = new(1, 1, 1) { MaxPinnedFiles = 400 } };
        var first = await Task.Run(() => OpenInJob(SaveFolder(400), earlier: null));
        var resumed = await Task.Run(() => OpenInJob(SaveFolder(420), first.Pins));

        Assert.Equal(first.Checksum, resumed.Checksum);

        (uint? Checksum, Dictionary<string, string[]> Pins) OpenInJob(string path, Dictionary<string, string[]>? earlier)
        {
            PinnedFiles.BeginJob();
            PinnedFiles.Current!.Start(earlier);
            return (Open(path, task).Training.Checksum, PinnedFiles.Current.Export());
        }
    }

    [Theory]
    [InlineData(null)]
    [InlineData("size")]
    [InlineData("their classes")]
    [InlineData("brightness")]
    public void Ranks_that_step_independently_divide_only_shards_that_are_alike(string? difference)
    {
        int[] numbers = [.. Enumerable.Range(0, 512)];
        // The numbers are pixels, so the shards are then like two sites.
        if (difference == "brightness") numbers = [.. numbers.OrderBy(static number => number % 256)];
        else new Random(1).Shuffle(numbers);
        foreach ((int shard, int[] part) in numbers.Chunk(difference == "size" ? 420 : 256).Index())
        {
            var samples = part.Select(n => ($"{n}", TestShards.Encode(n), difference == "their classes" ? shard : n % 2));
            TestShards.Write($"{root}/set/part-{shard}.tar", samples);
        }

        ImageData exact = ThreadGroup.Run(2, group => Open($"{root}/set", Streamed with { Group = group }))[0];
        ImageData lossy = ThreadGroup.Run(2, group => Open($"{root}/set", Streamed with { Group = group, NeedsAlikeShares = true }))[0];

        bool areAlike = difference is null;
        Assert.NotNull(exact.Training.RowPartition);
        Assert.Equal(areAlike, exact.Training.HasRepresentativeShards);
        Assert.Equal(areAlike, lossy.Training.RowPartition is not null);
        Assert.Equal(!areAlike, lossy.Findings.Any(notice => notice.Text.Contains($"differ in {difference}", StringComparison.Ordinal)));
        Assert.Equal(exact.Training.Checksum, lossy.Training.Checksum);

        ImageData normed = ThreadGroup.Run(2, group => Open($"{root}/set", Streamed with { Group = group, NormalizesBatches = true }))[0];
        Assert.Equal(difference is null or "size", normed.Training.RowPartition is not null);
    }

    [Fact]
    public void Memory_estimate_counts_the_pixels_and_the_encoded_images_that_are_kept()
    {
        const int Padding = 5000, Side = 32;
        string plain = SaveShards("plain", [200, 200], static number => Pad(number, Padding));
        string compressed = SaveShards("compressed", [200, 200], static number => Pad(number, Padding), ".tar.gz");
        string cheap = SaveShards("cheap", [200, 200], TestShards.Encode);

        Assert.Equal(400 * Side * Side, Estimate(plain, 1 << 20) - Estimate(plain, 0), tolerance: 1);
        Assert.Equal(Estimate(cheap, 0), Estimate(cheap, 1 << 20));
        Assert.InRange(Estimate(compressed, 0) - Estimate(plain, 0), 400 * Padding, 1.1 * 400 * Padding);

        static double Estimate(string path, long cacheBytes)
        {
            Workload workload = ImageWorkload.Fit(Open(path, Streamed with { Size = Side, CacheBytes = cacheBytes }));
            return workload.EstimateHostMemory!(new(Batch, MicroBatches: 1, OptimizerStates: 2) { Model = "cnn" })!.Value.Total;
        }
    }

    private static int LabelOf(int number) => number * Classes / Images;

    // The file keeps its length and its end, and thus its place.
    private static Func<int, byte[]> Damage(int damaged) =>
        number => number == damaged ? [0, .. TestShards.Encode(number)[1..]] : TestShards.Encode(number);

    private static byte[] Pad(int number, int bytes) =>
        [.. TestShards.Encode(number), .. new byte[bytes], .. BitConverter.GetBytes(number)];

    private static ImageData Open(string path, ImageTask task)
    {
        ImageData data = ImageData.Open(path, task, ImageAugmentation.None);
        Assert.IsType<StreamedImageDataset>(data.Training);
        return data;
    }

    /// <summary>Returns the numbers of this rank's images in each batch, and checks their labels.</summary>
    private static int[][] ReadEpoch(ImageData data)
    {
        EpochOrder order = data.Training.Shuffle(seed: 1, epoch: 0)!;
        List<int[]> batches = [];
        for (int start = 0; start < data.Training.Count; start += Batch)
        {
            var samples = new long[Math.Min(Batch, data.Training.Count - start)];
            order(start, samples);
            (int[] numbers, long[] labels) = Read(data, data.Training, samples[..data.Training.KeepLocal(samples)]);
            Assert.Equal(numbers.Select(static number => (long)LabelOf(number)), labels);
            batches.Add(numbers);
        }

        return [.. batches];
    }

    private static int[] ReadAll(ImageData data, ImageDataset split) =>
        Read(data, split, [.. Enumerable.Range(split.Owned.First, split.Owned.Count)]).Numbers;

    private static (int[] Numbers, long[] Labels) Read(ImageData data, ImageDataset split, long[] samples)
    {
        if (samples is []) return ([], []);
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = split.Gather(samples, CPU);
        Tensor pixels = (((features * data.Preprocessing.Deviation[0]) + data.Preprocessing.Mean[0]) * 255).round().to(int32);
        IEnumerable<int[]> images = pixels.contiguous().data<int>().ToArray().Chunk(Pixels);
        return ([.. images.Select(static image => (256 * image[0]) + image[1])], labels.data<long>().ToArray());
    }

    // Fewer images than usual alternate between two classes, so that a set has more than one.
    private string SaveShards(string name, int[] sizes, Func<int, byte[]> encode, string extension = ".tar")
    {
        bool isWhole = sizes.Sum() == Images;
        for (int shard = 0, first = 0; shard < sizes.Length; first += sizes[shard++])
        {
            TestShards.Write(
                $"{root}/{name}/part-{shard}{extension}",
                Enumerable.Range(first, sizes[shard]).Select(n => ($"{n}", encode(n), isWhole ? LabelOf(n) : n % 2)));
        }

        return $"{root}/{name}";
    }

    private string SaveFolder(int count = Images)
    {
        for (int n = 0; n < count; n++)
        {
            TestImages.Save($"{root}/set/{(count == Images ? LabelOf(n) : n % 2)}/{n}.png", TestShards.Encode(n));
        }

        return $"{root}/set";
    }
}
