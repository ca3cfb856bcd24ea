using System.Runtime.InteropServices;
using System.Text;
using Google.Protobuf;
using Onnx;
using Skein.Edge;

namespace Skein.Export.Tests.Edge;

public sealed class OnnxModelTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-onnx").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void A_model_runs_on_numbers_and_strings_with_telemetry_off()
    {
        using var model = OnnxModel.Open(Save(Scaling(Weights(2, 3))), threads: 1);

        IReadOnlyDictionary<string, OnnxTensor> outputs = model.Run(Inputs(1, 2, 3, 4));

        Assert.Equal([2f, 6, 6, 12], outputs["y"].As<float>());
        Assert.Equal([2L, 2], outputs["y"].Shape);
        Assert.Equal(["größe", ""], outputs["echo"].As<string>());
        Assert.Equal([-1L, 2], model.Inputs[0].Shape);
        Assert.Equal("value", model.Metadata["key"]);
        Assert.Equal("1", ReadNativeVariable("ORT_DISABLE_TELEMETRY"));
    }

    [Fact]
    public void A_program_configures_the_session_and_learns_which_providers_it_has()
    {
        string file = Save(Scaling(Weights(2, 3)));
        string optimized = Path.Combine(folder, "optimized.onnx");

        using var model = OnnxModel.Open(file, session =>
        {
            session.AppendExecutionProvider_CPU();
            session.OptimizedModelFilePath = optimized;
        });

        Assert.Equal([2f, 6], model.Run(Inputs(1, 2))["y"].As<float>());
        Assert.True(File.Exists(optimized));
        Assert.Contains("CPUExecutionProvider", Assert.Throws<NotSupportedException>(
            () => EdgeDetector.Open(file, static session => session.AppendExecutionProvider_CUDA())).Message);
    }

    [Fact]
    public void A_missing_or_misshapen_input_is_named()
    {
        using var model = OnnxModel.FromBytes(Scaling(Weights(2, 3)).ToByteArray());
        Dictionary<string, OnnxTensor> inputs = Inputs(1, 2);

        inputs["x"] = new OnnxTensor(new float[3], 1, 3);
        Assert.Contains("'x'", Assert.Throws<ArgumentException>(() => model.Run(inputs)).Message);
        inputs.Remove("x");
        Assert.Contains("'x'", Assert.Throws<ArgumentException>(() => model.Run(inputs)).Message);
    }

    [Fact]
    public void Every_truncation_and_a_foreign_file_are_refused_by_name()
    {
        ModelProto model = Scaling(Weights(2, 3));
        model.MetadataProps.Clear();
        byte[] whole = model.ToByteArray();
        foreach (byte[] content in Enumerable.Range(0, whole.Length).Select(length => whole[..length]).Append("a,b\n1,2\n"u8.ToArray()))
        {
            Assert.Contains("cut.onnx", Assert.Throws<InvalidDataException>(() => OnnxModel.FromBytes(content, "cut.onnx")).Message);
        }
    }

    [Fact]
    public void NaN_weights_are_refused_by_name() =>
        Assert.Contains("'scale'", Assert.Throws<InvalidDataException>(() => OnnxModel.Open(Save(Scaling(Weights(2, float.NaN))))).Message);

    [Fact]
    [Trait("Platform", "Unix")]
    public void External_data_is_read_only_from_the_models_folder()
    {
        string path = Save(Scaling(External("weights.bin")));
        string beside = Path.Combine(folder, "model", "weights.bin"), outside = Path.Combine(folder, "outside.bin");
        File.WriteAllBytes(beside, MemoryMarshal.AsBytes<float>([2, 3]));
        File.Copy(beside, outside);
        File.CreateSymbolicLink(Path.Combine(folder, "model", "link.bin"), outside);
        File.WriteAllBytes(Path.Combine(folder, "model", "nan.bin"), MemoryMarshal.AsBytes<float>([2, float.NaN]));

        using (var model = OnnxModel.Open(path)) Assert.Equal([2f, 6], model.Run(Inputs(1, 2))["y"].As<float>());
        foreach (string location in (string[])["../outside.bin", outside, "link.bin", "absent.bin", "nan.bin"])
        {
            path = Save(Scaling(External(location)));
            Assert.Contains("'scale'", Assert.Throws<InvalidDataException>(() => OnnxModel.Open(path)).Message);
        }
    }

    private static Dictionary<string, OnnxTensor> Inputs(params float[] x) =>
        new() { ["x"] = new OnnxTensor(x, x.Length / 2, 2), ["text"] = new OnnxTensor((string[])["größe", ""], 2) };

    private static TensorProto Weights(params float[] values) =>
        new() { Name = "scale", DataType = 1, Dims = { 2 }, FloatData = { values } };

    private static TensorProto External(string location)
    {
        TensorProto weights = Weights();
        weights.DataLocation = TensorProto.Types.DataLocation.External;
        weights.ExternalData.Add(new StringStringEntryProto { Key = "location", Value = location });
        return weights;
    }

    private static ModelProto Scaling(TensorProto weights) => new()
    {
        IrVersion = 9,
        OpsetImport = { new OperatorSetIdProto { Version = 20 } },
        MetadataProps = { new StringStringEntryProto { Key = "key", Value = "value" } },
        Graph = new GraphProto
        {
            Name = "scaling",
            Initializer = { weights },
            Input = { Value("x", 1, -1, 2), Value("text", 8, -1) },
            Output = { Value("y", 1, -1, 2), Value("echo", 8, -1) },
            Node =
            {
                new NodeProto { OpType = "Mul", Input = { "x", "scale" }, Output = { "y" } },
                new NodeProto { OpType = "Identity", Input = { "text" }, Output = { "echo" } },
            },
        },
    };

    private static ValueInfoProto Value(string name, int type, params long[] shape)
    {
        var tensor = new TypeProto.Types.Tensor { ElemType = type, Shape = new TensorShapeProto() };
        tensor.Shape.Dim.Add(shape.Select(static size => size < 0 ? new() : new TensorShapeProto.Types.Dimension { DimValue = size }));
        return new ValueInfoProto { Name = name, Type = new TypeProto { TensorType = tensor } };
    }

    private string Save(ModelProto model)
    {
        string path = Path.Combine(Directory.CreateDirectory(Path.Combine(folder, "model")).FullName, "model.onnx");
        File.WriteAllBytes(path, model.ToByteArray());
        return path;
    }

    // Except on Windows, .NET reads a copy of the environment.
    private static string? ReadNativeVariable(string name) => OperatingSystem.IsWindows()
        ? Environment.GetEnvironmentVariable(name)
        : Marshal.PtrToStringUTF8(GetNativeVariable(Encoding.UTF8.GetBytes(name + '\0')));

    [DllImport("libc", EntryPoint = "getenv")]
    private static extern nint GetNativeVariable(byte[] name);
}
