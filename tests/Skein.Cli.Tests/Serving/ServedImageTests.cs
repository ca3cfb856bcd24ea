using System.Text.Json;
using EdgeServing;
using Microsoft.Extensions.DependencyInjection;
using Skein.Data.Images;
using Skein.Data.Tests.Images;
using Skein.Edge;
using Skein.Edge.Inputs;
using Skein.TestKit;
using SkiaSharp;

namespace Skein.Cli.Tests.Serving;

/// <summary>Skein.Edge gives an image classifier the pixels that training and <c>skein predict</c> decode from a file.</summary>
public sealed class ServedImageTests
{
    [Theory]
    [InlineData(12, 16)]
    [InlineData(120, 161)]
    [InlineData(5, 3)]
    [InlineData(1, 1)]
    [InlineData(1, 5000)]
    [InlineData(5000, 2)]
    public void Pixels_of_any_size_and_channels_equal_those_of_the_decoded_file(int height, int width)
    {
        foreach (int channels in (int[])[1, 3, 4])
        {
            byte[] pixels = Noise(height, width, channels);
            AssertSameAsDecoded(pixels, height, width, new(12, 16, Channels: 1));
            AssertSameAsDecoded(pixels, height, width, new(12, 16, Channels: 3));
        }
    }

    [Fact]
    public void Every_color_and_alpha_is_put_on_white_as_in_training()
    {
        byte[] pixels = [.. Enumerable.Range(0, 256 * 256).SelectMany(static at => new byte[] { (byte)at, (byte)~at, 7, (byte)(at >> 8) })];
        AssertSameAsDecoded(pixels, 256, 256, new(256, 256, 3));
    }

    [Fact]
    public void The_serving_sample_turns_photos_upright_as_training_does_and_refuses_damaged_or_deep_ones()
    {
        byte[] stored = TestImages.Encode(12, 20, static (y, x) => new((byte)(20 * y), (byte)(12 * x), 0), jpeg: true);
        for (byte orientation = 1; orientation <= 8; orientation++)
        {
            byte[] file = TestImages.WithOrientation(stored, orientation);
            ImageShape upright = orientation <= 4 ? new(12, 20, 3) : new(20, 12, 3);
            var expected = new byte[upright.Length];
            ImageDecoder.Decode(file, upright, expected);

            var photo = Photo.Decode(file);

            var input = new PixelInput(upright.Height, upright.Width, upright.Channels);
            Assert.Equal(expected, input.Convert(photo.Pixels, photo.Height, photo.Width)["image"].As<byte>());
        }

        Assert.Throws<InvalidDataException>(() => Photo.Decode(stored[..^20]));
        Assert.Throws<InvalidDataException>(() => Photo.Decode([]));
        Assert.Throws<InvalidDataException>(() => Photo.Decode(TestImages.EncodeDeep(2, 2, colorType: 0, samples: 1, static _ => 4095)));
    }

    [Fact]
    public void A_tall_image_equals_its_repeated_row_and_takes_little_memory()
    {
        const int Height = 70_000;
        byte[] row = Noise(1, 3, channels: 3), tall = [.. Enumerable.Repeat(row, Height).SelectMany(static bytes => bytes)];
        var input = new PixelInput(100, 250, 3);
        long before = GC.GetAllocatedBytesForCurrentThread();

        byte[] resized = input.Convert(tall, Height, 3)["image"].As<byte>();

        // The image at its old height and its new width would have 70 MB.
        Assert.InRange(GC.GetAllocatedBytesForCurrentThread() - before, 0, 24 << 20);
        Assert.Equal(input.Convert(row, 1, 3)["image"].As<byte>(), resized);
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task A_served_classifier_answers_like_predict_and_may_change_its_size_until_it_is_run_on_tensors()
    {
        using var exports = new Exports();
        string data = TaskSamples.All["ImageClassificationTask"].Write(exports.Folder), photo = exports.PathOf("new/photo.png");
        byte[] pixels = Noise(45, 70, channels: 4);
        TestImages.Save(photo, Encode(pixels, 45, 70));
        using ServiceProvider services = exports.Serve(await exports.ExportAsync("small", data, "--image-size", "8", "--epochs", "1"));
        var model = services.GetRequiredService<ServedModel>();
        JsonElement before = Assert.Single(await exports.PredictAsync("small", exports.PathOf("new")));
        Exports.AssertSame(before, model.Predict(pixels, 45, 70));

        File.Copy(await exports.ExportAsync("large", data, "--image-size", "12", "--epochs", "1"), exports.Served, overwrite: true);
        Assert.True(model.Reload());

        JsonElement after = Assert.Single(await exports.PredictAsync("large", exports.PathOf("new")));
        Exports.AssertSame(after, model.Predict(pixels, 45, 70));
        foreach ((int height, int width) in new[] { (45, 71), (90, 70), (0, 70), (-45, -70), (int.MaxValue, int.MaxValue) })
        {
            var error = Assert.Throws<ArgumentException>(() => model.Predict(pixels, height, width));
            MessageAssert.Names($"12600…{height}…{width}", error.Message);
        }

        // A program that passes tensors relies on their size.
        using (var large = OnnxModel.Open(exports.Served)) model.Run(PixelInput.Of(large)!.Convert(pixels, 45, 70));
        File.Copy(exports.PathOf("small.onnx"), exports.Served, overwrite: true);
        Assert.False(model.Reload());
    }

    [Theory]
    [InlineData("-160:240")]
    [InlineData("20%:90%")]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task An_export_maps_the_values_of_a_scan_like_predict(string range)
    {
        using var exports = new Exports();
        string data = HospitalFederation.WriteScans(exports.PathOf("scans"), seed: 0, patients: 10);
        using ServiceProvider services = exports.Serve(await exports.ExportAsync("ct", data, "--pixel-range", range, "--epochs", "1"));
        var model = services.GetRequiredService<ServedModel>();
        float[] values = Array.ConvertAll(HospitalFederation.CreateSlice(seed: 0, slice: 1), static units => (float)units);

        JsonElement expected = Assert.Single(await exports.PredictAsync("ct", Path.Combine(data, "yes", "IM1")));

        Assert.Equal(range, model.PixelRange!.ToString());
        Exports.AssertSame(expected, model.Predict(model.PixelRange.ToPixels(values), 8, 8));
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task An_export_applies_the_range_of_8_bit_images_itself()
    {
        using var exports = new Exports();
        string data = TaskSamples.All["ImageClassificationTask"].Write(exports.Folder);
        byte[] pixels = Noise(9, 7, channels: 3);
        TestImages.Save(exports.PathOf("new/photo.png"), Encode(pixels, 9, 7));
        using ServiceProvider services = exports.Serve(await exports.ExportAsync("run", data, "--pixel-range", "20:180", "--epochs", "1"));
        var model = services.GetRequiredService<ServedModel>();

        Assert.Null(model.PixelRange);
        Exports.AssertSame(Assert.Single(await exports.PredictAsync("run", exports.PathOf("new"))), model.Predict(pixels, 9, 7));
    }

    private static void AssertSameAsDecoded(byte[] pixels, int height, int width, PixelInput input)
    {
        var shape = new ImageShape(input.Height, input.Width, input.Channels);
        var expected = new byte[shape.Length];
        ImageDecoder.Decode(Encode(pixels, height, width), shape, expected);
        Assert.Equal(expected, input.Convert(pixels, height, width)["image"].As<byte>());
    }

    private static byte[] Noise(int height, int width, int channels)
    {
        var pixels = new byte[height * width * channels];
        new Random(channels).NextBytes(pixels);
        return pixels;
    }

    private static byte[] Encode(byte[] pixels, int height, int width)
    {
        int channels = pixels.Length / (height * width);
        return TestImages.Encode(height, width, (y, x) => ColorOf(pixels.AsSpan(((y * width) + x) * channels, channels)));

        static SKColor ColorOf(ReadOnlySpan<byte> pixel) => pixel.Length == 1
            ? TestImages.Gray(pixel[0])
            : new(pixel[0], pixel[1], pixel[2], pixel.Length == 4 ? pixel[3] : byte.MaxValue);
    }
}
