using Skein.Edge;
using Skein.Export.Capture;
using Skein.Export.Graphs;
using Skein.Export.Lowering;
using Skein.Export.Verification;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Rules;

/// <summary>Every operator rule equals LibTorch on seeded values that include zeros, infinities, and tiny and large numbers.</summary>
[Trait("Kind", "Numeric")]
[Trait("Platform", "x64")]
public sealed class RuleTests
{
    private const int Seeds = 24;

    public static TheoryData<Accuracy, string> Cases => [.. RuleCase.All()];

    [Fact]
    [Trait("Tier", "Full")]
    public void Every_rule_has_a_case()
    {
        HashSet<Rule?> tested = [];
        foreach ((Accuracy accuracy, string expressions) in RuleCase.All())
        {
            using var scope = NewDisposeScope();
            using var rules = new RuleCase(expressions);
            Trace trace = rules.Runner.Trace(RuleCase.Draw(0, accuracy));
            HashSet<int> live = trace.LiveValues();
            tested.UnionWith(trace.Nodes.Where(node => node.Kind == NodeKind.Operator && node.Outputs.Any(live.Contains))
                .Select(node => OperatorTable.Instance.Find(node.Function)));
        }

        string[] untested = [.. OperatorTable.Instance.Names.Where(name => !tested.Contains(OperatorTable.Instance.Find(name)))];
        Assert.True(untested.Length == 0, $"add these to operator-rules.txt: {string.Join(", ", untested)}");
    }

    // The rules are applied directly, because the exporter's own verification would turn a wrong rule into a refusal.
    [Theory]
    [MemberData(nameof(Cases))]
    [Trait("Tier", "Full")]
    public void Rule_matches_LibTorch(Accuracy accuracy, string expressions)
    {
        using var scope = NewDisposeScope();
        using var rules = new RuleCase(expressions);
        Trace trace = rules.Runner.Trace(RuleCase.Draw(0, accuracy));
        TraceLowering.RequireRules(trace);
        string[] outputs = [.. trace.Outputs.Select((_, index) => $"output{index}")];
        var lowering = new TraceLowering([trace], rules.Runner.StateOf, RuleCase.InputNames, outputs);
        using OnnxModel model = OnnxModel.FromBytes(OnnxFormat.Serialize(lowering.Lower([]).Build()), threads: 1);

        Dictionary<string, string> problems = [];
        for (int seed = 0; seed < Seeds; seed++)
        {
            using var round = NewDisposeScope();
            Tensor[] inputs = RuleCase.Draw(seed, accuracy);
            var results =
                model.Run(RuleCase.InputNames.Zip(inputs).ToDictionary(one => one.First, one => OnnxFormat.ToRuntime(one.Second)));
            foreach ((string name, Tensor expected) in outputs.Zip(rules.Expected(inputs)))
            {
                Assert.Equal(expected.shape, results[name].Shape);
                if (FirstDifference(expected, results[name], accuracy, rules.IsFiniteOnly, inputs) is not { } problem) continue;
                problems.TryAdd(name, $"{name}, seed {seed}: {problem}");
            }
        }

        Assert.True(problems.Count == 0, $"{expressions}\n{string.Join('\n', problems.Values)}");
    }

    private static string? FirstDifference(Tensor tensor, OnnxTensor result, Accuracy accuracy, bool isFiniteOnly, Tensor[] inputs)
    {
        (double[] expected, double[] actual) = (Difference.ToDoubles(OnnxFormat.ToRuntime(tensor)), Difference.ToDoubles(result));
        double tolerance = tensor.is_floating_point() ? OnnxExporter.Tolerance : 0;
        double unit = accuracy switch
        {
            Accuracy.Relative => 1e-33,     // float32 itself loses digits below 1e-38
            Accuracy.Absolute => 1,
            _ => expected.Where(double.IsFinite).Select(Math.Abs).Append(1e-33).Max(),
        };
        foreach ((int index, (double wanted, double found)) in expected.Zip(actual).Index())
        {
            bool isEqual = double.IsFinite(wanted)
                ? Math.Abs(wanted - found) <= tolerance * Math.Max(unit, Math.Abs(wanted))
                : isFiniteOnly || wanted.Equals(found) || (accuracy == Accuracy.Summed && !double.IsFinite(found));
            if (isEqual) continue;
            IEnumerable<string> operands = inputs[..3].Select(input => $"{input.flatten()[index % 48].item<float>()}");
            return $"value {index} is {found} instead of {wanted}" + (expected.Length == 48 ? $" at {string.Join(", ", operands)}" : "");
        }

        return null;
    }
}
