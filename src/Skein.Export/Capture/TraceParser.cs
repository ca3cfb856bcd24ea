using System.Globalization;
using System.Text.RegularExpressions;

namespace Skein.Export.Capture;

/// <summary>
/// Reads the TorchScript IR that the tracer prints, one node per line: <c>%3 : Float(2, 4, …) = aten::relu(%2), scope: 0/1</c>.
/// </summary>
internal static partial class TraceParser
{
    /// <param name="text">The IR.</param>
    /// <param name="inputs">How many of the leading constants are inputs.</param>
    /// <param name="state">The names of the constants that follow them.</param>
    /// <param name="outputs">How many of the final <c>detach</c> nodes mark outputs.</param>
    /// <param name="describe">Names the module with a scope's number.</param>
    public static Trace Parse(string text, int inputs, IReadOnlyList<string> state, int outputs, Func<int, string> describe)
    {
        var nodes = new List<TraceNode>();
        var types = new List<TracedType?>();
        var ids = new Dictionary<string, int>();
        int constants = 0;
        foreach (string line in text.Split('\n', StringSplitOptions.TrimEntries).Where(static line => line.StartsWith('%')))
        {
            Match match = NodePattern().Match(line);
            if (!match.Success) throw new ExportException(ExportFailure.Unsupported, $"cannot read this line of the trace: {line}");
            int[] arguments = [.. match.Groups["input"].Captures.Select(input => ids[input.Value])];
            int[] results = [.. OutputPattern().Matches(match.Groups["outputs"].Value).Select(Define)];
            string name = match.Groups["name"].Value;
            string module = describe(match.Groups["scope"] is { Success: true } scope ? (int)Integer(scope.Value) : 0);
            if (name == "ListUnpack")
            {
                int producer = nodes.FindLastIndex(node => node.Outputs.Contains(arguments[0]));
                nodes[producer] = nodes[producer] with { Outputs = results };
            }
            else if (name == "Constant")
            {
                int position = constants++;
                NodeKind kind = position < inputs ? NodeKind.Input
                    : position < inputs + state.Count ? NodeKind.State
                    : types[results[0]] is null ? NodeKind.Literal : NodeKind.Tensor;
                nodes.Add(new TraceNode(kind, kind == NodeKind.State ? state[position - inputs] : name, [], results, module)
                {
                    Position = position,
                    Literal = kind == NodeKind.Literal
                        ? Literal(match.Groups["outputs"].Value.Split(" : ")[1], match.Groups["value"])
                        : null,
                });
            }
            else
            {
                nodes.Add(new TraceNode(name == "ListConstruct" ? NodeKind.List : NodeKind.Operator, name, arguments, results, module));
            }
        }

        int[] returned = [.. nodes.Where(static node => node.Name == "detach").TakeLast(outputs).Select(static node => node.Outputs[0])];
        return new Trace(nodes, types, returned);

        int Define(Match output)
        {
            types.Add(TypeOf(output.Groups["type"].Value));
            return ids[output.Groups["id"].Value] = types.Count - 1;
        }
    }

    private static TracedType? TypeOf(string text)
    {
        Match match = TensorPattern().Match(text);
        if (!match.Success) return null;
        long[] shape = [.. match.Groups["size"].Captures.Select(static size => Integer(size.Value))];
        long[] strides = [.. match.Groups["stride"].Captures.Select(static stride => Integer(stride.Value))];
        bool isContiguous = strides.Length == shape.Length;
        for (long axis = shape.Length - 1, expected = 1; isContiguous && axis >= 0; expected *= shape[axis--])
        {
            isContiguous = shape[axis] == 1 || strides[axis] == expected;
        }

        ScalarType element = match.Groups["element"].Value switch
        {
            "Float" => ScalarType.Float32,
            "Double" => ScalarType.Float64,
            "Half" => ScalarType.Float16,
            "BFloat16" => ScalarType.BFloat16,
            "Long" => ScalarType.Int64,
            "Int" => ScalarType.Int32,
            "Short" => ScalarType.Int16,
            "Char" => ScalarType.Int8,
            "Byte" => ScalarType.Byte,
            "Bool" => ScalarType.Bool,
            "ComplexFloat" => ScalarType.ComplexFloat32,
            "ComplexDouble" => ScalarType.ComplexFloat64,
            var other => throw new ExportException(ExportFailure.Unsupported, $"tensors of type {other} cannot be exported"),
        };
        return new TracedType(element, shape, isContiguous);
    }

    private static object? Literal(string type, Group value) => value.Success ? Literal(type, value.Value) : null;

    private static object Literal(string type, string text) => type.TrimEnd('?') switch
    {
        "int" => Integer(text),
        "bool" => text is "1" or "True",
        "float" when text.EndsWith("inf", StringComparison.Ordinal) => text[0] == '-' ? double.NegativeInfinity : double.PositiveInfinity,
        "float" when text.EndsWith("nan", StringComparison.Ordinal) => double.NaN,
        "float" => double.Parse(text, CultureInfo.InvariantCulture),
        "int[]" or "float[]" or "bool[]" => text[(text.LastIndexOf('[') + 1)..text.LastIndexOf(']')]
            .Split(", ", StringSplitOptions.RemoveEmptyEntries).Select(item => Literal(type[..type.IndexOf('[')], item)).ToArray(),
        _ => text.Trim('"'),
    };

    private static long Integer(string text) => long.Parse(text, CultureInfo.InvariantCulture);

    [GeneratedRegex(@"^(?<outputs>%.*?) = \w+::(?<name>\w+)(\[value=(?<value>.*)\]|\[.*\])?\((%(?<input>[^,()]+)(, )?)*\)"
        + @"(, scope: (\d+/)*(?<scope>\d+))?$", RegexOptions.ExplicitCapture)]
    private static partial Regex NodePattern();

    [GeneratedRegex(@"%(?<id>\S+) : (?<type>.*?)(?=, %|$)")]
    private static partial Regex OutputPattern();

    [GeneratedRegex(
        @"^(?<element>\w+)\(((?<size>\d+), )*(strides=\[((?<stride>\d+)(, )?)*\], )?requires_grad", RegexOptions.ExplicitCapture)]
    private static partial Regex TensorPattern();
}
