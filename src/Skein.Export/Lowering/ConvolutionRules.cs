using static Skein.Export.Graphs.GraphBuilder;

namespace Skein.Export.Lowering;

/// <summary>Convolutions, padding and rearrangements of pixels.</summary>
internal static class ConvolutionRules
{
    private static readonly string[] PaddingModes = ["reflect", "replicate", "circular", "constant"];

    public static void AddTo(OperatorTable table)
    {
        table.Add("_convolution convolution", Convolution);
        table.Add("_convolution_mode", NamedPadding);
        table.Add("pad", c => Pad(c, (string)c[2]!, c.Optional(3)));
        table.Add("_pad_enum", c => Pad(c, PaddingModes[c.Int(2)], c.Optional(3)));
        table.Add("constant_pad_nd", c => Pad(c, "constant", c.Operand(2)));
        table.Add("reflection_pad1d reflection_pad2d reflection_pad3d", c => Pad(c, "reflect", null));
        table.Add("replication_pad1d replication_pad2d replication_pad3d", c => Pad(c, "replicate", null));
        table.Add("pixel_shuffle", c => c.X.With("DepthToSpace", ("blocksize", c.Int(1)), ("mode", "CRD")));
        table.Add("pixel_unshuffle", PixelUnshuffle);
        table.Add("channel_shuffle", c =>
            c.X.Reshape(0, c.Int(1), c.Fixed(c.X.Shape[1]) / c.Int(1), -1).Transpose(0, 2, 1, 3).Reshape(c.X.Sizes()));
        table.Add("im2col", Patches);
        table.Add("col2im", c => c.Graph.Op(
            "Col2Im", [c.X, c.Vector(1), c.Vector(2)], ("dilations", c.Ints(3)), ("pads", BothSides(c.Ints(4))), ("strides", c.Ints(5))));
        table.Add("grid_sampler", GridSample);
    }

    public static long[] BothSides(long[] padding) => [.. padding, .. padding];

    // (input, weight, bias, stride, padding, dilation, transposed, output_padding, groups, …)
    private static Value Convolution(Call call)
    {
        int axes = call.X.Rank - 2;
        (string, object)[] attributes = Attributes(call, BothSides(call.Ints(4, axes)), call.Int(8));
        return call.Flag(6)
            ? call.Graph.Op("ConvTranspose", Operands(call), [.. attributes, ("output_padding", call.Ints(7, axes))])
            : call.Graph.Op("Conv", Operands(call), attributes);
    }

    // (input, weight, bias, stride, "same" or "valid", dilation, groups)
    private static Value NamedPadding(Call call)
    {
        long[] total =
            [.. call.Ints(5, call.X.Rank - 2).Select((step, i) => call[4] is "same" ? step * (call.Tensor(1).Shape[i + 2] - 1) : 0)];
        long[] pads = [.. total.Select(static both => both / 2), .. total.Select(static both => both - (both / 2))];
        return call.Graph.Op("Conv", Operands(call), Attributes(call, pads, call.Int(6)));
    }

    private static Value?[] Operands(Call call) => [call.X, call.Tensor(1), call.Optional(2)];

    private static (string, object)[] Attributes(Call call, long[] pads, long groups) =>
    [
        ("kernel_shape", call.Tensor(1).Shape[2..].Select(call.Fixed).ToArray()), ("strides", call.Ints(3, call.X.Rank - 2)),
        ("pads", pads),
        ("dilations", call.Ints(5, call.X.Rank - 2)), ("group", groups),
    ];

    // PyTorch lists pairs from the last axis backwards; ONNX lists all beginnings, then all ends.
    private static Value Pad(Call call, string mode, Value? fill)
    {
        object?[] pairs = [.. call.List(1), .. Enumerable.Repeat<object?>(0L, (2 * call.X.Rank) - call.List(1).Length)];
        Value pads = call.Vector(
            [.. pairs.Where(static (_, i) => i % 2 == 0).Reverse(), .. pairs.Where(static (_, i) => i % 2 == 1).Reverse()]);
        string name = mode switch { "replicate" => "edge", "circular" => "wrap", _ => mode };
        return call.Graph.Op("Pad", [call.X, pads, mode == "constant" ? fill : null], ("mode", name));
    }

    private static Value PixelUnshuffle(Call call)
    {
        (Value x, long factor) = (call.X, call.Int(1));
        (Value height, Value width) = (x.Sizes(2, 3) / factor, x.Sizes(3, 4) / factor);
        return x.Reshape(call.Vector(0L, 0L, height, factor, width, factor)).Transpose(0, 1, 3, 5, 2, 4)
            .Reshape(call.Vector(0L, -1L, height, width));
    }

    // (input, kernel_size, dilation, padding, stride)
    private static Value Patches(Call call)
    {
        (long[] kernel, long[] dilation, long[] padding, long[] stride) = (
            call.Ints(1, 2), call.Ints(2, 2), call.Ints(3, 2), call.Ints(4, 2));
        Value padded = call.X.Op("Pad", call.Graph.Ints(BothSides([0, 0, .. padding])));
        return padded.Gather(Windows(1), 3).Gather(Windows(0), 2)       // [n, c, kernel rows, rows, kernel columns, columns]
            .Transpose(0, 1, 2, 4, 3, 5).Reshape(0, call.Fixed(call.Shape[1]), -1);

        Value Windows(int i) => call.Graph.Ints([.. Axes(0, kernel[i]).Select(offset => offset * dilation[i])]).Unsqueeze(1)
            + call.Graph.Scalar(0).Op("Range", padded.Size(i + 2) - (dilation[i] * (kernel[i] - 1)), call.Graph.Scalar(stride[i]));
    }

    private static Value GridSample(Call call) => call.Graph.Op(
        "GridSample", [call.X, call.Tensor(1)], ("mode", call.Int(2) switch { 0 => "linear", 1 => "nearest", _ => "cubic" }),
        ("padding_mode", call.Int(3) switch { 0 => "zeros", 1 => "border", _ => "reflection" }), ("align_corners", call.Flag(4)));
}
