using Skein.Edge;
using Skein.Export.Options;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Modules;

/// <summary>A file never keeps a value of its example in place of its input's.</summary>
[Trait("Kind", "Numeric")]
[Trait("Platform", "x64")]
public sealed class ValueTests : ExportTest
{
    [Theory]
    [InlineData("position")]
    [InlineData("flag")]
    [InlineData("unused")]
    [InlineData("position that an operator reads too")]
    [InlineData("task that an operator reads too")]
    [InlineData("temperature that an operator reads too")]
    [InlineData("branch on a mask")]
    [Trait("Tier", "Full")]
    public void Input_that_managed_code_reads_is_refused(string kind)
    {
        using var scope = NewDisposeScope();
        Tensor table = Noise(100, 4);
        (Tensor Example, Func<Tensor, Tensor, Tensor> Forward) model = kind switch
        {
            "position" => (tensor(new[] { 5L }), (x, at) => x + table.narrow(0, at.item<long>(), 6)),
            "flag" => (tensor(true), (x, flag) => flag.item<bool>() ? x.tanh() : x.relu()),
            "unused" => (Noise(3), (x, _) => x.tanh()),
            "position that an operator reads too" => (tensor(0L), (x, at) => x + table.narrow(0, at.item<long>() / 8, 6) + at),
            "task that an operator reads too" => (tensor(0L), (x, task) => (task.item<long>() == 5 ? x.tanh() : x.relu()) + table[task]),
            "temperature that an operator reads too" => (tensor(1f), (x, t) => t.item<float>() == 0 ? x + t : x / t),
            _ => (arange(6).lt(4).view(1, 6), (x, mask) => (mask.data<bool>()[0] ? x : x.flip(1)) * mask.unsqueeze(2)),
        };
        OnnxExportOptions options = new() { Forward = inputs => [model.Forward(inputs[0], inputs[1])], AllowUnusedValues = true };

        var error = Assert.Throws<ExportException>(
            () => OnnxExporter.Export(nn.Identity(), OnnxPath, [Noise(1, 6, 4), model.Example], options));

        Assert.True(error.Failure == ExportFailure.DataDependent, error.Message);
    }

    [Theory]
    [InlineData(0f)]
    [InlineData(float.NaN)]
    public void Number_of_selected_values_is_not_taken_for_the_size_of_the_input(float dropped)
    {
        using var scope = NewDisposeScope();
        using var module = new Lambda(x => x.masked_select(dropped == 0 ? x.ne(0) : x.isnan().logical_not()) is var kept
            ? kept.cumsum(0) / kept.shape[0]
            : x);

        OnnxExporter.Export(module, OnnxPath, Noise(10));

        Tensor input = tensor(new[] { 1, dropped, 2, dropped, dropped, 3, 6 });
        AssertComputes([input], tensor(new[] { 0.25f, 0.75f, 1.5f, 3 }));
    }

    [Fact]
    public void Sums_and_extremes_of_large_integers_are_exact()
    {
        using var scope = NewDisposeScope();
        const long Now = 1_798_000_000_123_456_789;
        long[][] rows = [[Now, Now + 2, Now - 1], [-Now, -Now - 2, 1 - Now], [-1, (1L << 32) - 1, 1L << 32], [-5, 0, 3]];
        OnnxExportOptions options = new() { Forward = x => [x[0].sum(dim: 1), x[0].amax([1]), x[0].min(1).values, x[0].max()] };
        OnnxExporter.Export(nn.Identity(), OnnxPath, [arange(12).view(4, 3)], options with { DynamicAxes = [] });

        using var model = OnnxModel.Open(OnnxPath, threads: 1);
        var results = model.Run(new Dictionary<string, OnnxTensor> { ["input"] = new(rows.SelectMany(row => row).ToArray(), 4, 3) });

        Assert.Equal<long>(
            [.. rows.Select(row => row.Sum()), .. rows.Select(row => row.Max()), .. rows.Select(row => row.Min()), Now + 2],
            model.Outputs.SelectMany(output => results[output.Name].Values.Cast<long>()));
    }

    // Ten times the example overflows, and LibTorch's GELU of infinity is NaN only with AVX-512.
    [Fact]
    [Trait("Tier", "Full")]
    public void Module_that_overflows_on_larger_values_is_exported_on_every_processor()
    {
        using var scope = NewDisposeScope();
        using var module = new Lambda(x => nn.functional.gelu(x.exp()).log());
        Tensor example = Noise(4, 16) + 40;

        OnnxExporter.Export(module, OnnxPath, example);

        AssertComputes([example], example);
    }

    [Fact]
    public void Export_that_differs_only_for_another_mask_is_refused()
    {
        using var scope = NewDisposeScope();
        Tensor mask = arange(6).lt(4).expand(2, 6);

        var error = Assert.Throws<ExportException>(
            () => OnnxExporter.Export(nn.Identity(), OnnxPath, [Noise(2, 6), mask], new() { Forward = Forward }));

        Assert.Equal(ExportFailure.Mismatch, error.Failure);

        // A write through the tensor's memory is invisible to the tracer.
        static Tensor[] Forward(Tensor[] inputs)
        {
            Tensor y = inputs[0] * inputs[1];
            if (!inputs[1].data<bool>()[0]) System.Runtime.InteropServices.MemoryMarshal.Cast<byte, float>(y.bytes)[0] = 1;
            return [y];
        }
    }
}
