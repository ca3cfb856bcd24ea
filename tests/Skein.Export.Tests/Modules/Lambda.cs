using Skein.Edge;
using Skein.Export.Graphs;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Modules;

/// <summary>A module made of a function and the submodules that it calls.</summary>
internal sealed class Lambda : nn.Module<Tensor, Tensor>
{
    private readonly Func<Tensor, Tensor> function;

    public Lambda(Func<Tensor, Tensor> function, params nn.Module[] parts)
        : base(nameof(Lambda))
    {
        this.function = function;
        foreach ((int index, nn.Module part) in parts.Index()) register_module($"part{index}", part);
    }

    public override Tensor forward(Tensor input) => function(input);
}

/// <summary>A base for tests that write an export into a folder of their own.</summary>
public abstract class ExportTest : IDisposable
{
    protected string Folder { get; } = Directory.CreateTempSubdirectory("skein-export-").FullName;

    protected string OnnxPath => Path.Combine(Folder, "model.onnx");

    public void Dispose()
    {
        Directory.Delete(Folder, recursive: true);
        GC.SuppressFinalize(this);
    }

    /// <summary>Returns normal values from a generator of the test's own, since tests run in parallel.</summary>
    internal static Tensor Noise(params long[] shape) => randn(shape, generator: new Generator((ulong)shape.Sum()));

    /// <summary>Runs the written file, and compares it with what the module computed.</summary>
    protected void AssertComputes(Tensor[] inputs, params Tensor[] expected)
    {
        using OnnxModel model = OnnxModel.Open(OnnxPath, threads: 1);
        AssertComputes(model, inputs, expected);
    }

    protected static void AssertComputes(OnnxModel model, Tensor[] inputs, params Tensor[] expected)
    {
        var results = model.Run(model.Inputs.Zip(inputs).ToDictionary(pair => pair.First.Name, pair => OnnxFormat.ToRuntime(pair.Second)));
        Assert.Equal(expected.Length, results.Count);
        foreach ((OnnxValueInfo output, Tensor wanted) in model.Outputs.Zip(expected))
        {
            Assert.Equal(wanted.shape, results[output.Name].Shape);
            double[] actual = [.. results[output.Name].Values.Cast<IConvertible>().Select(value => value.ToDouble(null))];
            Assert.True(tensor(actual).allclose(wanted.flatten().to(float64), rtol: 1e-4, atol: 1e-4), $"{output.Name} differs");
        }
    }
}
