using System.Runtime.InteropServices;
using Skein.Export.Capture;
using Skein.TestKit;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Rules;

/// <summary>How the results of a case are compared; operator-rules.txt explains each.</summary>
public enum Accuracy { Relative, Absolute, Summed }

/// <summary>A line of operator-rules.txt. TorchScript reaches every ATen operator by name, which TorchSharp's methods do not.</summary>
internal sealed class RuleCase : IDisposable
{
    private const string FiniteOnly = "# finite", InFloat64 = "# float64";

    public static readonly string[] InputNames = ["x", "y", "z", "image", "n", "m", "k", "mask", "p"];

    private static readonly float[] Edges =
        [0, 1e-30f, 1e-8f, 1e-6f, 1e-3f, 0.1f, 0.5f, 1, 1.5f, 2, 3, 6, 9, 17, 20, 80, 200, 1e4f, 1e10f, 1e30f, float.PositiveInfinity];

    private static readonly long[] Integers = [1, 2, 3, 7, int.MaxValue, (1L << 31) + 5, (1L << 32) - 1, (1L << 40) + 1];

    private readonly jit.CompilationUnit script;
    private readonly bool isInFloat64;

    public RuleCase(string expressions)
    {
        IsFiniteOnly = expressions.EndsWith(FiniteOnly, StringComparison.Ordinal);
        isInFloat64 = expressions.EndsWith(InFloat64, StringComparison.Ordinal);
        expressions = expressions.Split('#')[0];
        script = jit.compile($"""
            def w(p: Tensor, shape: List[int]):
                count = 1
                for size in shape:
                    count *= size
                return p[len(shape):len(shape) + count].view(shape)

            def run({string.Join(", ", InputNames)}):
                return [{expressions}]

            """);
        Runner = new ModuleRunner(nn.Identity(), Run);
    }

    public ModuleRunner Runner { get; }

    public bool IsFiniteOnly { get; }

    public static IEnumerable<(Accuracy Accuracy, string Expressions)> All()
    {
        Accuracy accuracy = default;
        foreach (string line in File.ReadLines(Repository.PathOf("tests/Skein.Export.Tests/Rules/operator-rules.txt")))
        {
            if (line is ['[', .. var name, ']']) accuracy = Enum.Parse<Accuracy>(name, ignoreCase: true);
            else if (line is [not '#', ..]) yield return (accuracy, line);
        }
    }

    /// <summary>Returns the inputs of a seed. Seed 0 gives ordinary values.</summary>
    public static Tensor[] Draw(int seed, Accuracy accuracy)
    {
        var random = new Random(seed);
        Func<float> real = (accuracy, seed % 8) switch
        {
            (_, 0) => Ordinary,
            (not Accuracy.Summed, _) => () => random.Next(4) == 0 ? Ordinary() : Sign() * Edges[random.Next(Edges.Length)],
            (_, 1) => () => random.Next(2) * Ordinary(),
            (_, 2) => static () => 0,
            (_, 3) => () => 1e-10f * Ordinary(),
            (_, 4) => () => 1e10f * Ordinary(),
            (_, 5) => () => 100 + Ordinary(),
            (_, 6) => () => random.Next(30) == 0 ? float.NegativeInfinity : Ordinary(),
            _ => () => random.Next(30) == 0 ? Sign() * float.PositiveInfinity : Ordinary(),
        };
        return
        [
            Floats(real, 6, 8), Floats(real, 6, 8), Floats(real, 6, 8), Floats(real, 2, 4, 6, 7),
            Longs(() => random.Next(5) == 0 ? 0 : Integer()), Longs(Integer), Longs(() => random.Next(6)),
            Longs(() => random.Next(2)).eq(1), Floats(() => Ordinary() / 2, 512),
        ];

        int Sign() => (2 * random.Next(2)) - 1;

        float Ordinary() => (4 * random.NextSingle()) - 2;

        long Integer() => Sign() * Integers[random.Next(Integers.Length)];

        static Tensor Floats(Func<float> next, params long[] shape) =>
            tensor(Enumerable.Range(0, (int)shape.Aggregate((a, b) => a * b)).Select(_ => next()).ToArray(), shape);

        static Tensor Longs(Func<long> next) => tensor(Enumerable.Range(0, 48).Select(_ => next()).ToArray(), [6, 8]);
    }

    /// <summary>Returns the results that the export must reproduce.</summary>
    public Tensor[] Expected(Tensor[] inputs) =>
        Runner.Run([.. inputs.Select(input => isInFloat64 && input.is_floating_point() ? input.to(float64) : input)]);

    public void Dispose()
    {
        Runner.Dispose();
        script.Dispose();
    }

    private delegate void SetFlag(byte isOn);

    // The executor would otherwise rewrite the operators after its first runs. The setting belongs to the thread.
    private static void DisableOptimization()
    {
        var symbol = new NativeSymbol("_ZN5torch3jit24setGraphExecutorOptimizeEb", "?setGraphExecutorOptimize@jit@torch@@YAX_N@Z");
        Marshal.GetDelegateForFunctionPointer<SetFlag>(NativeLibTorch.FindExport(symbol))(0);
    }

    private Tensor[] Run(Tensor[] inputs)
    {
        DisableOptimization();
        object results = script.invoke("run", [.. inputs.Cast<object>()]);
        return results as Tensor[] ?? [.. ((object[])results).Cast<Tensor>()];
    }
}
