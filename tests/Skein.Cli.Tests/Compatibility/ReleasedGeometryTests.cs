using Skein.Edge;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>A released segmenter turns and resamples a scan of another orientation and spacing, and gives the released mask.</summary>
[Trait("Kind", "Numeric")]
public sealed class ReleasedGeometryTests : IDisposable
{
    private const string Scan = "13.nii";

    private readonly ReleaseScenario files = new("02aeea03/scan-segmenter");

    public void Dispose() => files.Dispose();

    [Theory]
    [InlineData("model")]
    [InlineData("model.onnx")]
    public async Task Predict_writes_the_released_mask(string model)
    {
        await InProcess.SucceedsAsync("predict", files.PathOf(model), files.PathOf("new/images"), "--output", files.PathOf("masks"));

        Assert.Equal(ReadVoxels($"expected/masks/{Scan}"), ReadVoxels($"masks/{Scan}"));
    }

    [Fact]
    public void The_export_gives_the_released_mask_on_a_device()
    {
        using var segmenter = EdgeSegmenter.Open(files.PathOf("model.onnx"), threads: 1);
        float[] values = Array.ConvertAll(ReadVoxels($"new/images/{Scan}"), static value => (float)value);
        var axes = new ScanAxes(nextColumn: new(1.5f, 0, 0), nextRow: new(0, 1.5f, 0), nextSlice: new(0, 0, 3));

        byte[] mask = segmenter.Segment(values, slices: 2, height: 16, width: 20, axes);

        Assert.Equal(ReadVoxels($"expected/masks/{Scan}"), mask);
    }

    private byte[] ReadVoxels(string path) => File.ReadAllBytes(files.PathOf(path))[TestNifti.HeaderBytes..];
}
