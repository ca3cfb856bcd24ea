using Skein.Workloads.Models;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Images;

[Trait("Kind", "Numeric")]
public sealed class PixelsTests
{
    [Theory]
    [InlineData(1, false)]
    [InlineData(5, false)]
    [InlineData(87, false)]
    [InlineData(87, true)]
    public void Conversion_has_the_bits_of_LibTorchs(int rows, bool transposed)
    {
        using var scope = NewDisposeScope();
        Tensor pixels = arange(3 * rows).remainder(256).to(uint8).view(rows, 3);
        if (transposed) pixels = pixels.t();
        Assert.Equal(pixels.to(float32).sub(72.93f).mul(0.011f), Pixels.ToFloat32(pixels, 72.93f, 0.011f));
    }
}
