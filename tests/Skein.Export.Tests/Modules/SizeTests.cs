using Onnx;
using Skein.Edge;
using Skein.Export.Options;
using TorchSharp.Modules;
using static TorchSharp.torch;
using F = TorchSharp.torch.nn.functional;

namespace Skein.Export.Tests.Modules;

/// <summary>At every size, a file equals its module or fails.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class SizeTests : ExportTest
{
    private static readonly Dictionary<string, (long Maximum, Func<Tensor, Tensor> Forward)> Formulas = new()
    {
        ["padding to 64"] = (64, x => Windows(x, 64)),
        ["blocks of 64"] = (64, x => stack(x.split(64, 1).Select(block => block.mean([1]))).sum(dim: 0)),
        ["capped length"] = (100, x => x.narrow(1, 0, Math.Min(x.shape[1], 100)).sum(dim: 1)),
        ["branch at one length"] = (76, x => x.shape[1] == 77 ? x.amax([1]) : x.sum(dim: 1)),
        ["rounded factor"] = (89, x => x.narrow(1, 0, (long)(x.shape[1] * 0.7)).sum(dim: 1)),
    };

    private static readonly Dictionary<string, Func<Tensor, Tensor>> Windowed = new()
    {
        ["nearest to a size"] = x => F.interpolate(x, [4, 64]),
        ["nearest to a large size"] = x => F.interpolate(x, [40, 100]),
        ["nearest by 1.1"] = x => F.interpolate(x, scale_factor: [1, 1.1]),
        ["nearest by 3"] = x => F.interpolate(x, scale_factor: [3, 3]),
        ["bilinear by 0.7"] = x => F.interpolate(x, scale_factor: [1, 0.7], mode: InterpolationMode.Bilinear, align_corners: false),
        ["bilinear with corners"] = x => F.interpolate(x, [2, 50], mode: InterpolationMode.Bilinear, align_corners: true),
        ["bicubic by 1.3"] = x => F.interpolate(x, scale_factor: [1, 1.3], mode: InterpolationMode.Bicubic, align_corners: false),
        ["max pooling with ceil_mode"] = x => F.max_pool2d(x, 2, 2, 1, ceil_mode: true),
        ["dilated max pooling with ceil_mode"] = x => F.max_pool2d(x, [1, 2], [1, 3], [0, 1], [1, 2], ceil_mode: true),
        ["average pooling with ceil_mode"] = x => F.avg_pool2d(x, 3, 3, 1, ceil_mode: true),
        ["average pooling without its padding"] = x => F.avg_pool2d(x, 3, 2, 1, ceil_mode: true, count_include_pad: false),
    };

    public static TheoryData<string> FormulaNames => [.. Formulas.Keys];

    public static TheoryData<string> WindowedNames => [.. Windowed.Keys];

    [Theory]
    [InlineData(false, 4, null)]
    [InlineData(true, 11, 11L)]
    public void A_large_module_sees_few_rows_unless_they_affect_each_other(bool mixesRows, long maxRows, long? maximum)
    {
        using var scope = NewDisposeScope();
        List<long> batches = [];
        using var module = new Lambda(x =>
        {
            batches.Add(x.shape[0]);
            // These 48 MiB for each row are never touched.
            x.new_empty([x.shape[0], 12 << 20]).Dispose();
            return mixesRows ? x.cumsum(0) : x * 2;
        });

        OnnxExportResult result = OnnxExporter.Export(
            module, OnnxPath, [Noise(2, 3)], new() { DynamicAxes = [new(0, 0, "batch")], AllowUnusedValues = true });

        Assert.Equal((maxRows, maximum), (batches.Max(), result.SizeRanges[0].Maximum));
        AssertComputes([Noise(9, 3)], module.call(Noise(9, 3)));
    }

    [Theory]
    [MemberData(nameof(FormulaNames))]
    [Trait("Duration", "Long")]
    public void Formula_that_holds_only_near_the_example_limits_the_length(string name)
    {
        using var scope = NewDisposeScope();
        (long maximum, Func<Tensor, Tensor> forward) = Formulas[name];
        using var module = new Lambda(forward);

        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, Noise(2, 10, 4));

        Assert.Equal(new SizeRange("length", 1, maximum), result.SizeRanges[1]);
        AssertComputes([Noise(3, maximum, 4)], forward(Noise(3, maximum, 4)));
        Assert.Contains($"1 to {maximum}", Assert.Throws<InvalidDataException>(() => AssertComputes([Noise(3, maximum + 1, 4)])).Message);
        OnnxExportOptions longer = new() { DynamicAxes = [new(0, 1, "length", maximum + 1)] };
        Assert.Equal(
            ExportFailure.SizeDependent,
            Assert.Throws<ExportException>(() => OnnxExporter.Export(module, OnnxPath, [Noise(2, 10, 4)], longer)).Failure);
    }

    [Theory]
    [MemberData(nameof(WindowedNames))]
    public void Resizing_and_pooling_match_at_every_width(string name)
    {
        using var scope = NewDisposeScope();
        using var module = new Lambda(Windowed[name]);

        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, [Noise(1, 1, 3, 32)], new() { DynamicAxes = [new(0, 3, "width")] });

        Assert.Empty(result.Notices);
        using OnnxModel model = OnnxModel.Open(OnnxPath, threads: 1);
        for (int width = 2; width <= 260; width++) AssertComputes(model, [Noise(1, 1, 3, width)], module.call(Noise(1, 1, 3, width)));
    }

    [Fact]
    public void Difference_below_the_example_raises_the_minimum()
    {
        using var scope = NewDisposeScope();
        using var module = new Lambda(x => x.shape[1] is 4 or 5 ? x.amax([1]) : x.sum(dim: 1));

        Assert.Equal(6, OnnxExporter.Export(module, OnnxPath, Noise(2, 40)).SizeRanges[1].Minimum);

        AssertComputes([Noise(2, 6)], Noise(2, 6).sum(dim: 1));
        Assert.Throws<InvalidDataException>(() => AssertComputes([Noise(2, 5)]));
    }

    [Fact]
    public void Limit_on_a_product_of_sizes_fixes_one_of_them()
    {
        using var scope = NewDisposeScope();
        using var module = new Lambda(x => x.numel() > 1000 ? x.amax([1]) : x.sum(dim: 1));

        Assert.Equal([-1, 10], OnnxExporter.Export(module, OnnxPath, Noise(2, 10)).Inputs[0].Shape);

        AssertComputes([Noise(30, 10)], Noise(30, 10).sum(dim: 1));
        Assert.Throws<InvalidDataException>(() => AssertComputes([Noise(101, 10)]));
    }

    [Theory]
    [InlineData("area", 160, 192)]
    [InlineData("shorter side", 40, 48)]
    [InlineData("capped count", 160, 192)]
    [Trait("Duration", "Long")]
    public void Limit_that_only_two_large_sizes_reach_bounds_both(string kind, long height, long width)
    {
        using var scope = NewDisposeScope();
        using var module = new Lambda(x => kind switch
        {
            "area" => x.numel() > 100_000 ? x.mean() : x.max(),
            "shorter side" => x.max() * (x.shape.Min() > 64 ? 2 : 1),
            _ => x.flatten().narrow(0, 0, Math.Min(x.numel(), 100_000)).abs().sum(),
        });

        OnnxExportResult result = OnnxExporter.Export(module, OnnxPath, Noise(10, 12));

        Assert.Equal([height, width], result.SizeRanges.Select(range => range.Maximum ?? 0));
        AssertComputes([Noise(height, width)], module.call(Noise(height, width)));
        Assert.Throws<InvalidDataException>(() => AssertComputes([Noise(400, 400)]));
        OnnxExportOptions larger = new() { DynamicAxes = [new(0, 0, "height", 400), new(0, 1, "width", 400)] };
        Assert.Equal(
            ExportFailure.SizeDependent,
            Assert.Throws<ExportException>(() => OnnxExporter.Export(module, OnnxPath, [Noise(10, 12)], larger)).Failure);
    }

    [Fact]
    public void Pooling_with_ceil_mode_feeds_a_linear_layer()
    {
        using var scope = NewDisposeScope();
        using Sequential module = nn.Sequential(nn.MaxPool2d(2, 2, 1, 1, true), nn.Flatten(), nn.Linear(32, 3));

        OnnxExporter.Export(module, OnnxPath, Noise(2, 2, 7, 7));

        AssertComputes([Noise(3, 2, 7, 7)], module.call(Noise(3, 2, 7, 7)));
    }

    [Fact]
    public void Only_a_batch_of_independent_rows_is_unlimited_and_the_file_states_its_limits()
    {
        using var scope = NewDisposeScope();
        using var rows = new Lambda(x => x.softmax(1));
        using var blocks = new Lambda(x => x.shape[0] > 1000 ? x.tanh() : x.relu());

        Assert.Equal([new("batch", 1, null), new("length", 1, 4096)], OnnxExporter.Export(rows, OnnxPath, Noise(2, 10)).SizeRanges);
        AssertComputes([Noise(50_000, 2)], rows.call(Noise(50_000, 2)));
        Assert.Throws<InvalidDataException>(() => AssertComputes([Noise(1, 4097)]));
        using (OnnxModel model = OnnxModel.Open(OnnxPath, threads: 1))
        {
            Assert.Equal(("""{"length":[1,4096]}""", "1.17"), (model.Metadata["skein.sizes"], model.Metadata["skein.minimum_onnxruntime"]));
        }

        OnnxExporter.Export(rows, OnnxPath, [Noise(2, 10)], new() { DynamicAxes = [new(0, 1, "length", 10_000)] });
        AssertComputes([Noise(2, 10_000)], rows.call(Noise(2, 10_000)));

        Assert.Contains("'batch'", Assert.Single(OnnxExporter.Export(blocks, OnnxPath, Noise(2, 10)).Notices));
        Assert.Throws<InvalidDataException>(() => AssertComputes([Noise(1001, 10)]));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void Empty_input_gives_no_rows_or_an_exception(bool hasGuard)
    {
        using var scope = NewDisposeScope();
        using LSTM lstm = nn.LSTM(4, 6, batchFirst: true);
        OnnxExportOptions options = new() { InputNames = ["input"] };
        Write(x => lstm.call(x[0]) is var (y, h, _) ? [y, h] : x);

        AssertComputes([zeros(0, 5, 4)], zeros(0, 5, 6), zeros(1, 0, 6));
        Assert.Throws<ArgumentException>(() => AssertComputes([zeros(2, 0, 4)]));

        Write(x => [lstm.call(x[0]).Item1.sum()]);
        Assert.Throws<ArgumentException>(() => AssertComputes([zeros(0, 5, 4)]));

        // Files of earlier releases have no check of their sizes.
        void Write(Func<Tensor[], Tensor[]> forward)
        {
            ModelProto model = Capture.ModelCapture.Run(lstm, [Noise(2, 5, 4)], options with { Forward = forward }, hasGuard).Model;
            File.WriteAllBytes(OnnxPath, Graphs.OnnxFormat.Serialize(model));
        }
    }

    [Fact]
    public void Model_above_2_GiB_is_refused_before_it_runs()
    {
        using var scope = NewDisposeScope();
        using var module = new Lambda(_ => throw new InvalidOperationException());
        module.register_buffer("table", zeros(1).expand(1 << 29));

        var error = Assert.Throws<ExportException>(() => OnnxExporter.Export(module, OnnxPath, Noise(2, 4)));

        Assert.Equal(ExportFailure.Unsupported, error.Failure);
        Assert.Contains("2 GiB", error.Message);
    }

    private static Tensor Windows(Tensor x, long size) =>
        F.pad(x, [0, 0, 0, (size - (x.shape[1] % size)) % size]).view(x.shape[0], -1, size, 4).amax([2]).sum(dim: 1);
}
