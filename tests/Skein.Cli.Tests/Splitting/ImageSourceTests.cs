using Skein.Data;
using Skein.Data.Images;
using Skein.Data.Images.Streamed;
using Skein.Data.Migrations;
using Skein.Data.Schemas;
using Skein.Data.Tests.Images;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Federated.Tasks;
using Skein.Workloads.Images;

namespace Skein.Cli.Tests.Splitting;

/// <summary>The images that training, streaming and a federation take from the same files.</summary>
public sealed class ImageSourceTests : IDisposable
{
    private static readonly DataSchema Schema =
        new() { Target = new("label", ColumnType.Category) { Values = ["0", "1"] }, Image = new(16, 16, 1) };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-mask-").FullName;
    private int painted;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("#.png", "#_mask.png", true)]
    [InlineData("image_#.png", "mask_#.png", true)]
    [InlineData("images/#.png", "masks/#.png", true)]
    [InlineData("images/#.png", "Lung Masks/m#.png", true)]
    [InlineData("#.png", "ground_truth/#_gt.png", true)]
    [InlineData("case#/image.png", "case#/mask.png", true)]
    [InlineData("face_#.png", "with_mask_#.png", false)]
    [InlineData("street/#.png", "mask/#.png", false)]
    [Trait("Tier", "Full")]
    public void Masks_are_left_out_of_every_split(string image, string other, bool isMask)
    {
        string[] images = [.. Write("train", image), .. Write("test", image)];
        string[] others = [.. Write("train", other), .. Write("test", other)];

        Assert.All(ReadEveryWay(folder), sides =>
            Assert.Equal(images.Concat(isMask ? [] : others).Order(), sides.SelectMany(static side => side).Order()));
    }

    [Fact]
    public void Named_splits_are_honored_and_test_data_means_its_test_split()
    {
        string[][] expected = [Write("own/train"), Write("own/val"), Write("public/test")];
        Write("own/test");
        Write("public/train");

        Assert.All(ReadEveryWay(Path.Combine(folder, "own"), Path.Combine(folder, "public")), sides => Assert.Equal(expected, sides));
    }

    [Theory]
    [InlineData("left", "right")]
    [InlineData("0", "1")]
    public void The_views_of_a_sample_stay_on_one_side(string first, string second)
    {
        List<(string, byte[])> members = [];
        for (int sample = 0; sample < 40; sample++)
        {
            members.Add(($"{sample}.{first}.png", SampleLayout.Paint(painted++)));
            members.Add(($"{sample}.{second}.png", SampleLayout.Paint(painted++)));
            members.Add(($"{sample}.cls", [(byte)('0' + (sample % 2))]));
        }

        Assert.All(ReadEveryWay(SampleLayout.WriteTar(Path.Combine(folder, "eyes.tar"), members)), static sides =>
        {
            Assert.Equal(64, sides[0].Length);
            Assert.Equal(40, sides.Sum(static side => side.DistinctBy(static path => Path.GetFileName(path).Split('.')[0]).Count()));
        });
    }

    [Fact]
    public void Different_files_of_one_length_and_one_end_are_no_copies()
    {
        foreach (string path in Write("scans"))
        {
            using FileStream file = File.OpenWrite(path);
            file.SetLength(4096);
        }

        var task = new ImageTask { Rules = DataRuleSet.Latest, Streamed = new(1, 1, 1) };
        var images = ImageData.Open(Path.Combine(folder, "scans"), task, ImageAugmentation.None);

        Assert.IsType<StreamedImageDataset>(images.Training);
        Assert.DoesNotContain(images.Findings, static notice => notice.Code is "duplicates" or "duplicate-leakage");
    }

    [Fact]
    public void A_site_that_is_upgraded_during_a_training_keeps_its_rules_until_the_next()
    {
        var released = new SiteHistory(Run: 3, [], [], []);

        Assert.Equal((5, DataRuleSet.LatestVersion), (released.FindRules(3).Version, released.FindRules(4).Version));
    }

    /// <summary>Returns the sorted paths of the training, validation and test images for each reader.</summary>
    private static IEnumerable<string[][]> ReadEveryWay(string data, string? testData = null)
    {
        foreach (StreamedSize? size in (StreamedSize?[])[null, new(1, 1, 1)])
        {
            var task = new ImageTask { TestData = testData, Rules = DataRuleSet.Latest, Streamed = size };
            var images = ImageData.Open(data, task, ImageAugmentation.None);
            yield return Array.ConvertAll(
                [images.Training, images.Validation, images.Test],
                static side => Enumerable.Range(0, side?.Count ?? 0).Select(at => side!.FindEntry(at).Path).Order().ToArray());
        }

        var simulation = new SimulationJob { Schema = Schema, Data = data, TestData = testData };
        var split = SiteSplit.Read(simulation, SchemaFederation.Of(simulation), sourceColumn: null);
        yield return Array.ConvertAll(
            [split.Train, split.Validation, split.Test],
            static side => (side?.ListImages() ?? []).Select(static image => image.Entry.Path).Order().ToArray());
    }

    private string[] Write(string split, string pattern = "#.png")
    {
        IEnumerable<string> names = Enumerable.Range(0, 12).Select(at => $"{at % 2}/{pattern.Replace("#", $"{at}")}");
        string[] paths = [.. names.Select(name => Path.GetFullPath(Path.Combine(folder, split, name))).Order()];
        foreach (string path in paths) TestImages.Save(path, SampleLayout.Paint(painted++));
        return paths;
    }
}
