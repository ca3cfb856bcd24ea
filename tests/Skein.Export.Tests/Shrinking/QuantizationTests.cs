using Microsoft.ML.OnnxRuntime;
using Onnx;
using Skein.Edge;
using Skein.Export.Graphs;
using Skein.Export.Tests.Modules;
using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Shrinking;

[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class QuantizationTests : ExportTest
{
    [Fact]
    public void Static_int8_runs_in_fused_integer_kernels()
    {
        using Lambda model = Networks.Residual();
        OnnxExporter.Export(
            model, OnnxPath, [Noise(2, 3, 8, 8)], new() { Quantization = Quantization.Int8, CalibrationData = [[Noise(64, 3, 8, 8)]] });
        Assert.InRange(RelativeError(model, Noise(9, 3, 8, 8)), 1e-4, 0.1);
        string[] kernels = Kernels();
        Assert.Equal((5, 2), (kernels.Count(static one => one == "QLinearConv"), kernels.Count(static one => one == "QGemm")));
        Assert.Contains("QLinearAdd", kernels);
        Assert.Single(kernels, "QuantizeLinear");
        Assert.DoesNotContain("DequantizeLinear", kernels);
    }

    [Fact]
    public void Relu_after_max_pooling_is_fused_like_Relu_before_it()
    {
        float[] before = Quantized(nn.ReLU(), nn.MaxPool2d(2));
        Assert.Equal(before, Quantized(nn.MaxPool2d(2), nn.ReLU()));
        Assert.DoesNotContain("Relu", Kernels());

        float[] Quantized(nn.Module<Tensor, Tensor> first, nn.Module<Tensor, Tensor> second)
        {
            using var model = Networks.Seeded(nn.Sequential(nn.Conv2d(3, 8, 3), first, second, nn.Conv2d(8, 4, 3), nn.Flatten()));
            Tensor images = arange(8 * 192).sin().view(8, 3, 8, 8);
            OnnxExporter.Export(model, OnnxPath, [images], new() { Quantization = Quantization.Int8, CalibrationData = [[images]] });
            Assert.InRange(RelativeError(model, images), 1e-4, 0.1);
            return [.. Run(images).data<float>()];
        }
    }

    [Theory]
    [InlineData(Quantization.DynamicInt8, "DynamicQuantizeMatMul")]
    [InlineData(Quantization.Int8, "MatMulIntegerToFloat")]
    public void Int8_shrinks_embeddings_and_tied_linear_layers(Quantization format, string kernel)
    {
        var tokens = nn.Embedding(512, 128);
        using var model = Networks.Seeded(nn.Sequential(tokens, nn.Linear(128, 128), nn.GELU(), nn.Linear(tokens.parameters().Single())));
        Tensor input = arange(0, 510, 17).view(3, 10);
        long bytes = OnnxExporter.Export(model, OnnxPath, input).Bytes;
        Assert.InRange(OnnxExporter.Export(model, OnnxPath, [input], new() { Quantization = format }).Bytes, 0, bytes / 3.5);
        Assert.InRange(RelativeError(model, input.narrow(1, 2, 7)), 1e-4, 0.1);
        Assert.Equal(2, Kernels().Count(one => one == kernel));
    }

    [Theory]
    [InlineData(Quantization.Int8)]
    [InlineData(Quantization.DynamicInt8)]
    public void Two_products_of_a_weight_and_a_byte_fit_into_16_bits(Quantization format)
    {
        using var model = Networks.Seeded(nn.Linear(16, 8));

        OnnxExporter.Export(model, OnnxPath, [Noise(8, 16)], new() { Quantization = format });

        IEnumerable<TensorProto> stored = ModelProto.Parser.ParseFrom(File.ReadAllBytes(OnnxPath)).Graph.Initializer;
        TensorProto weight = Assert.Single(stored, static one => one.Name.EndsWith("_int8", StringComparison.Ordinal));
        int largest = weight.RawData.Max(static level => Math.Abs((int)(sbyte)level));
        Assert.InRange(2 * largest * byte.MaxValue, short.MaxValue * 0.95, short.MaxValue);
    }

    [Fact]
    public void Float16_halves_the_weights_and_survives_large_values()
    {
        using var model = Networks.Seeded(nn.Sequential(nn.Linear(2, 128), nn.ReLU(), nn.Linear(128, 128)));
        model.parameters().First().detach().mul_(1e6);
        OnnxExportResult result = OnnxExporter.Export(model, OnnxPath, [Noise(2, 2)], new() { Quantization = Quantization.Float16 });
        Assert.InRange(result.Bytes, 2 * 128 * 128, 2.3 * 128 * 128);
        Assert.Contains("'0.weight' stays float32", Assert.Single(result.Notices), StringComparison.Ordinal);
        Assert.Equal((typeof(float), typeof(float)), (result.Inputs[0].ElementType, result.Outputs[0].ElementType));
        Assert.InRange(RelativeError(model, Noise(7, 2) * 1e5), 1e-6, 1e-3);
    }

    [Fact]
    public void A_large_bias_beside_tiny_weights_does_not_overflow()
    {
        using var model = Networks.Seeded(nn.Linear(4, 4));
        model.weight.detach().mul_(1e-12);
        OnnxExporter.Export(model, OnnxPath, [Noise(8, 4)], new() { Quantization = Quantization.Int8 });
        Assert.InRange(RelativeError(model, Noise(3, 4)), 0, 1e-4);
    }

    [Fact]
    public void The_export_computes_what_quantization_aware_training_simulated()
    {
        var (first, second) = (nn.Linear(4, 8), nn.Linear(8, 3));
        using var model = Networks.Seeded(nn.Sequential(first, nn.ReLU(), second));
        // Narrower than calibration would find.
        Dictionary<string, ActivationRange> ranges = new() { ["0"] = new(-1, 24.5f), ["2"] = new(0, 25.5f) };
        OnnxExporter.Export(
            model, OnnxPath, [Noise(2, 4)], new() { Quantization = Quantization.Int8, ActivationRanges = ranges, CalibrationData = [] });
        Tensor input = Noise(9, 4), expected = Simulate(second, Simulate(first, input.clamp_min(-1)).relu());
        Assert.InRange((Run(input) - expected).abs().max().item<float>(), 0, 1e-5);
        Assert.InRange((Run(input) - model.call(input)).abs().median().item<float>(), 1e-2, 1);

        // Inputs have steps of 0.1, weights 63 steps in each row, and biases steps of the product of the two.
        static Tensor Simulate(TorchSharp.Modules.Linear layer, Tensor x)
        {
            Tensor step = layer.weight.abs().amax([1], true) / 63, biasStep = step.squeeze(1) / 10;
            return nn.functional.linear(
                (x * 10).round() / 10, (layer.weight / step).round() * step, (layer.bias! / biasStep).round() * biasStep);
        }
    }

    [Theory]
    [InlineData(Quantization.Int8)]
    [InlineData(Quantization.DynamicInt8)]
    public void The_reported_error_does_not_come_from_an_example_of_zeros(Quantization format)
    {
        using var model = Networks.Seeded(nn.Linear(16, 8, hasBias: false));
        Tensor rows = Noise(64, 16);

        double? reported = OnnxExporter.Export(model, OnnxPath, [zeros(8, 16)], new() { Quantization = format, CalibrationData = [[rows]] })
            .QuantizedDifference;

        Tensor expected = model.call(rows);
        double actual = ((Run(rows) - expected).abs() / expected.abs().clamp_min(1)).max().item<float>();
        // Dynamic int8 is measured on random rows of the example's shape instead.
        double factor = format == Quantization.Int8 ? 1.01 : 3;
        Assert.InRange(reported!.Value, actual / factor, actual * factor);
    }

    [Fact]
    public void Static_int8_is_not_calibrated_on_an_example_of_zeros()
    {
        using var model = nn.Linear(4, 4);
        Assert.Throws<InvalidDataException>(
            () => OnnxExporter.Export(model, OnnxPath, [zeros(2, 4)], new() { Quantization = Quantization.Int8 }));
        Assert.False(File.Exists(OnnxPath));
    }

    [Theory]
    [InlineData(false, "is empty")]
    [InlineData(true, "NaN")]
    public void Bad_calibration_data_is_refused_and_no_file_is_written(bool hasNaN, string message)
    {
        using var model = nn.Linear(4, 4);
        var options =
            new OnnxExportOptions { Quantization = Quantization.Int8, CalibrationData = [[full([hasNaN ? 1 : 0, 4], float.NaN)]] };
        var error = Assert.Throws<InvalidDataException>(() => OnnxExporter.Export(model, OnnxPath, [Noise(2, 4)], options));
        Assert.Contains(message, error.Message, StringComparison.Ordinal);
        Assert.False(File.Exists(OnnxPath));
    }

    private Tensor Run(Tensor input)
    {
        using OnnxModel model = OnnxModel.Open(OnnxPath, threads: 1);
        OnnxTensor output = model.Run(new Dictionary<string, OnnxTensor> { ["input"] = OnnxFormat.ToRuntime(input) })["output"];
        return tensor(output.As<float>(), [.. output.Shape]);
    }

    private float RelativeError(nn.Module<Tensor, Tensor> model, Tensor input) =>
        ((Run(input) - model.call(input)).norm() / model.call(input).norm()).item<float>();

    // The operators that remain after ONNX Runtime's optimizations. The export has loaded the library, with its telemetry off.
    private string[] Kernels()
    {
        string optimized = Path.Combine(Folder, "optimized.onnx");
        using var options =
            new SessionOptions { OptimizedModelFilePath = optimized, LogSeverityLevel = OrtLoggingLevel.ORT_LOGGING_LEVEL_ERROR };
        new InferenceSession(OnnxPath, options).Dispose();
        return [.. ModelProto.Parser.ParseFrom(File.ReadAllBytes(optimized)).Graph.Node.Select(static node => node.OpType)];
    }
}
