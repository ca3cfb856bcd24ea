using System.Numerics;
using Skein.Core.Numerics;
using Skein.Data.Images;
using Skein.Preprocessing.Images;
using Skein.Workloads.Segmentation;

namespace Skein.Cli.Tests;

/// <summary>The vectorized augmentation of segmenters has the bits of a plain loop over values, with which stored runs began.</summary>
[Trait("Kind", "Numeric")]
public sealed class PatchAugmentationTests
{
    public static TheoryData<int, int> Shapes => new() { { 1, 1 }, { 37, 1 }, { 32, 3 }, { 19, 5 }, { 9, 12 } };

    [Theory]
    [MemberData(nameof(Shapes))]
    public void A_view_interpolates_each_value_and_writes_nothing_else(int width, int channels)
    {
        var shape = new ImageShape(11, width, channels);
        var random = new SplitMix64(1, width);
        SliceView view = SliceView.Around(default, shape, shape).Distort(mayMirror: true, mayZoom: true, ref random);
        var pixels = new byte[SliceView.MeasureBuffer(shape)];
        new Random(1).NextBytes(pixels);
        var values = new float[shape.Length + 1];
        var classes = new byte[shape.Height * width];

        view.WritePixels(pixels, new(shape, [0.4], [0.2]), values);
        view.WriteClasses(pixels, shape with { Channels = 1 }, classes);

        Assert.Equal(0, values[^1]);
        for (int at = 0; at < shape.Length; at++)
        {
            (int y, int x) = Math.DivRem(at / channels, width);
            var position = Vector2.Transform(new(x + 0.5f, y + 0.5f), view.ToSlice);
            LinearTap across = new(position.X, width), down = new(position.Y, shape.Height);
            int nearest = (Math.Clamp((int)position.Y, 0, shape.Height - 1) * width) + Math.Clamp((int)position.X, 0, width - 1);
            Assert.Equal((down.Blend(Blend(down.Before), Blend(down.After)) - 102) * (1 / 51f), values[at]);
            Assert.Equal(pixels[nearest], classes[at / channels]);

            float Blend(int row) => across.Blend(Read(row, across.Before), Read(row, across.After));

            byte Read(int row, int column) => pixels[(((row * width) + column) * channels) + (at % channels)];
        }
    }

    [Theory]
    [MemberData(nameof(Shapes))]
    public void Lighting_shades_each_value_and_draws_its_noise_in_order(int width, int channels)
    {
        var shape = new ImageShape(11, width, channels);
        SplitMix64 used = new(1, width), random = used;
        float[] values = [.. Enumerable.Range(0, shape.Length).Select(static at => at / 100f)];

        Lighting.Change(values, shape, ref used);

        float contrast = MathF.Exp(random.Draw(0.2f)), brightness = random.Draw(0.3f), noise = random.Draw(0.25f);
        float[] grid = [.. Enumerable.Range(0, 16).Select(_ => brightness + random.Draw(0.25f))];
        for (int at = 0; at < shape.Length; at++)
        {
            (int y, int x) = Math.DivRem(at / channels, width);
            LinearTap across = new((x + 0.5f) * 4 / width, 4), down = new((y + 0.5f) * 4 / shape.Height, 4);
            float offset = across.Blend(Blend(across.Before), Blend(across.After));
            Assert.Equal((contrast * (at / 100f)) + offset + random.Draw(noise), values[at]);

            float Blend(int column) => down.Blend(grid[(4 * column) + down.Before], grid[(4 * column) + down.After]);
        }
    }
}
