using Skein.Training.LibTorch.Probes;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>Compiles scripts with TorchScript, which PyTorch has deprecated. It reaches operators that TorchSharp does not wrap.</summary>
internal static class TorchScript
{
    // TorchScript's parser needs the end of the last line.
    private const string Example = """
        def exchange(parameter: Tensor, data: Tensor) -> int:
            parameter.set_data(data)
            return torch._version(parameter)

        """;

    /// <summary>Tests the two operators that have no counterpart in Python's <c>torch</c>, and whose failure would be silent.</summary>
    public static PatchProbe Probe { get; } = new("torchscript", Test);

    /// <exception cref="NotSupportedException">The probe has failed.</exception>
    public static jit.CompilationUnit Compile(string source)
    {
        Probe.Require("this kind of training");
        return jit.compile(source.ReplaceLineEndings("\n"));
    }

    private static void Test()
    {
        using jit.CompilationUnit unit = jit.compile(Example.ReplaceLineEndings("\n"));
        Tensor parameter = zeros(2, float32, CPU);
        Tensor data = ones(3, float32, CPU);
        long before = Exchange();
        PatchProbe.Expect(BorrowedTensor.Address(parameter) == BorrowedTensor.Address(data), "set_data does not share the memory");
        PatchProbe.Expect(Exchange() == before, "set_data counts as a write");
        parameter.neg_();
        PatchProbe.Expect(Exchange() == before + 1, "a tensor's version does not count its writes");

        long Exchange()
        {
            using var version = (Scalar)unit.invoke("exchange", parameter, data);
            return version.ToInt64();
        }
    }
}
