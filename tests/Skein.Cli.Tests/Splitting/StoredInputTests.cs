using System.Text;
using System.Text.Json.Nodes;
using Skein.Data.Images;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Segmentation;
using Skein.Preprocessing.Images;
using Skein.Workloads.Images;

namespace Skein.Cli.Tests.Splitting;

/// <summary>Images get the input that their run has stored, and other images never do.</summary>
public sealed class StoredInputTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-input-").FullName;
    private readonly RunDecisions decisions = new();

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void A_classifier_keeps_its_statistics_until_an_image_is_removed()
    {
        string data = TaskSamples.Images(folder, 30, "dark", "red");
        Fit(decisions);
        Store("mean", new JsonArray(0.125, 0.25, 0.5));

        Assert.Equal<double>([0.125, 0.25, 0.5], Fit(decisions).Mean);

        File.Delete(Path.Combine(data, "dark", "0.png"));
        Assert.Equal<double>(Fit(stored: null).Mean, Fit(decisions).Mean);

        ImagePreprocessing Fit(RunDecisions? stored) =>
            ImageData.Open(data, new() { Decisions = stored }, ImageAugmentation.None).Preprocessing;
    }

    [Fact]
    public void A_segmenter_keeps_its_geometry_until_its_masks_change()
    {
        string data = SegmentationTests.WriteSquares(folder, 12);
        SliceGrid usual = Fit();
        Store("pixel_spacing", 2.5);

        Assert.Equal(usual with { Spacing = 2.5 }, Fit());

        SegmentationTests.WriteSquares(folder, 12, maskValue: 1);
        Assert.Equal(usual, Fit());

        SliceGrid Fit() => StoredInput.Follow(
            new() { Decisions = decisions },
            task => PreparedSegmentation.Open(data, task, initial: null),
            static images => (images.ComputeDigest(), images.Spec.ToJson())).Spec.Grid;
    }

    private void Store(string field, JsonNode value)
    {
        JsonNode file = JsonNode.Parse(decisions.ToBytes())!;
        file["entries"]!["input"]!["preprocessing"]![field] = value;
        decisions.Load(Encoding.UTF8.GetBytes(file.ToJsonString()), RunDecisions.FileName);
    }
}
