namespace Skein.Export.Lowering;

/// <summary>Turns traces of one graph at several sizes into ONNX. What differs between the traces becomes dynamic.</summary>
internal sealed class TraceLowering(
    IReadOnlyList<Trace> traces, Func<string, Tensor> stateOf, IReadOnlyList<string> inputNames, IReadOnlyList<string> outputNames)
{
    // The operators whose rules handle the additional axis of a complex tensor.
    private static readonly HashSet<string> ComplexOperators =
    [
        "view_as_complex", "view_as_real", "polar", "complex", "real", "imag", "mul", "to", "detach", "alias", "contiguous", "clone",
        "narrow", "slice", "select", "unsqueeze", "squeeze", "view", "reshape", "index_select",
    ];

    private readonly GraphBuilder graph = new([.. inputNames, .. outputNames]);
    private readonly SizeSolver solver = new();
    private readonly Trace first = traces[0];
    private readonly object?[] values = new object?[traces[0].Types.Count];
    private readonly Dictionary<string, long[]> shapes = [];
    private readonly List<string> notices = [];

    /// <summary>The shape of each traced tensor by its name in the graph, with -1 for dynamic sizes.</summary>
    public IReadOnlyDictionary<string, long[]> Shapes => shapes;

    public IReadOnlyList<string> Notices => [.. notices.Distinct()];

    /// <inheritdoc cref="SizeSolver.RoundsSizes"/>
    public bool RoundsSizes => solver.RoundsSizes;

    /// <summary>Names all operators that an output needs and that have no rule. Call it before <see cref="Lower"/>.</summary>
    public static void RequireRules(Trace trace)
    {
        HashSet<int> live = trace.LiveValues();
        string missing = string.Join(", ", trace.Nodes.Where(node => node.Kind == NodeKind.Operator && node.Outputs.Any(live.Contains))
            .Where(static node => OperatorTable.Instance.Find(node.Function) is null).DistinctBy(static node => node.Name));
        if (missing.Length == 0) return;
        throw new ExportException(ExportFailure.Unsupported, $"no ONNX translation exists for {missing}: use other operators there");
    }

    /// <exception cref="ExportException">An operator's arguments have no translation, or a number has no formula.</exception>
    public GraphBuilder Lower(IReadOnlyList<AxisGroup> axes)
    {
        HashSet<int> live = first.LiveValues();
        foreach ((int index, TraceNode node) in first.Nodes.Index())
        {
            if (node.Kind != NodeKind.Input && !node.Outputs.Any(live.Contains)) continue;
            graph.Scope = node.Path;
            int id = node.Outputs[0];
            switch (node.Kind)
            {
                case NodeKind.Input:
                    Define(id, new TensorSlot(graph.Input(inputNames[index], TypeOf(id), Declared(id, inputNames[index], axes))));
                    break;
                case NodeKind.State:
                    Define(id, new TensorSlot(graph.Constant(OnnxFormat.ToProto(stateOf(node.Name)), node.Name), $"'{node.Name}'"));
                    break;
                case NodeKind.Tensor:
                    Define(id, new TensorSlot(ConstantTensor(index), "a tensor that is kept in a field or built from C# values"));
                    break;
                case NodeKind.Literal:
                    values[id] = Literal(index, [.. traces.Select(trace => trace.Nodes[index].Literal)]);
                    break;
                case NodeKind.List:
                    values[id] = node;
                    break;
                default:
                    Apply(node);
                    break;
            }
        }

        foreach ((string name, int id) in outputNames.Zip(first.Outputs)) graph.Output(name, (Value)Read(id)!, Declared(id, name, axes));
        return graph;
    }

    private void Apply(TraceNode node)
    {
        Rule rule = OperatorTable.Instance.Find(node.Function)!;
        var call = new Call(graph, [.. node.Inputs.Select(Read)], TypeOf(node.Outputs[0]), [.. node.Outputs.Select(ShapeOf)], $"{node}");
        if (node.Inputs.Concat(node.Outputs).Any(id => first.Types[id] is { IsComplex: true }) && !ComplexOperators.Contains(node.Function))
        {
            throw call.Unsupported("it works on complex numbers");
        }

        var source = values[node.Inputs[0]] as TensorSlot;
        Value?[] results = source?.Persistent is not null && ReadTable(node, call) is { } rows ? [rows] : rule(call);
        bool isView = OperatorTable.Instance.IsView(node.Function);
        if (node.IsInPlace && !isView)
        {
            if (source!.Persistent is { } name) throw call.Unsupported($"it modifies {name}, but ONNX has no state; clone it first");
            source.Write(results[0]!.Cast(call.Type));
            Define(node.Outputs[0], source);
            return;
        }

        var slots = new List<TensorSlot>();
        foreach ((int index, int id) in node.Outputs.Index())
        {
            if (results.ElementAtOrDefault(index) is not { } result)
            {
                values[id] = call.Unsupported($"ONNX cannot compute its result {index}");
                continue;
            }

            slots.Add(!isView || !SharesMemory(node, call) ? new TensorSlot(result.Cast(TypeOf(id)))
                : result.Name == call.X.Name ? source!
                : new TensorSlot(result, source!, parent =>
                    rule(call with { Arguments = [Like(call.X, parent), .. call.Arguments[1..]] })[index]!));
            Define(id, slots[^1]);
        }

        if (isView && slots.Count > 1) slots.ForEach(slot => slot.Disjoint = slots);

        static Value Like(Value traced, Value contents) => contents with { Shape = traced.Shape, IsComplex = traced.IsComplex };
    }

    // Some operators return a view when they can, and a copy otherwise.
    private bool SharesMemory(TraceNode node, Call call)
    {
        (TracedType input, TracedType output) = (first.Types[node.Inputs[0]]!, first.Types[node.Outputs[0]]!);
        return node.Function switch
        {
            "reshape" or "reshape_as" or "flatten" or "ravel" or "contiguous" => input.IsContiguous || !output.IsContiguous,
            "to" or "type_as" => input.Element == output.Element && !(call.Count > 2 && call.Flag(call.Count - 2)),
            _ => true,
        };
    }

    // The module may grow a table on demand, but the export holds today's. Gather fails beyond its end, where Slice would return less.
    private Value? ReadTable(TraceNode node, Call call)
    {
        if (node.Function is not ("slice" or "narrow") || call[2] is not (null or 0L) || call[4] is not (null or 1L)) return null;
        int axis = call.Axis(1);
        if (call[3] is not DynamicNumber length || call.X.Shape[axis] < 0) return null;
        long traced = (long)first.Nodes.First(other => other.Outputs.Contains(node.Inputs[3])).Literal!;
        if (traced != first.Types[node.Outputs[0]]!.Shape[axis]) return null;
        notices.Add($"the export holds a table of {call.X.Shape[axis]} positions, and fails on longer inputs");
        return call.X.Gather(length.Scalar.Range().Op("Abs"), axis);        // without Abs, ONNX Runtime rewrites this as a Slice
    }

    private void Define(int id, TensorSlot slot)
    {
        values[id] = slot;
        Value value = slot.Read();
        long[] shape = ShapeOf(id);
        shapes[value.Name] = first.Types[id]!.IsComplex ? [.. shape, 2] : shape;
        for (int axis = 0; axis < shape.Length; axis++)
        {
            if (shape[axis] < 0) solver.Add(Observed(id, axis), value, axis);
        }
    }

    private object? Read(int id) => values[id] switch
    {
        TensorSlot slot => slot.Read() with { Shape = ShapeOf(id), IsComplex = first.Types[id]!.IsComplex },
        TraceNode list => list.Inputs.Select(Read).ToArray(),
        ExportException unavailable => throw unavailable,
        var literal => literal,
    };

    private DataType TypeOf(int id) => first.Types[id] is { } type ? OnnxFormat.TypeOf(type.Element) : DataType.Undefined;

    private long[] Observed(int id, int axis) => [.. traces.Select(trace => trace.Types[id]!.Shape[axis])];

    private long[] ShapeOf(int id) =>
        [.. (first.Types[id]?.Shape ?? []).Select((size, axis) => Observed(id, axis).All(other => other == size) ? size : -1)];

    private IEnumerable<object> Declared(int id, string name, IReadOnlyList<AxisGroup> axes) => ShapeOf(id).Select(object (size, axis) =>
        size >= 0 ? size
        : axes.FirstOrDefault(group => Observed(group.Members[0].Input, group.Members[0].Axis).SequenceEqual(Observed(id, axis)))?.Name
            ?? $"{name}_{axis}");

    private Value ConstantTensor(int index)
    {
        using var scope = NewDisposeScope();
        Tensor[] tensors = [.. traces.Select(trace => (Tensor)trace.Nodes[index].Literal!)];
        object? scalar = tensors[0].dim() > 0 || tensors[0].is_complex() ? null
            : Literal(index, [.. tensors.Select(static tensor => (object)tensor.to(float64).item<double>())]);
        return scalar is DynamicNumber number
            ? number.Scalar.Cast(OnnxFormat.TypeOf(tensors[0].dtype))
            : graph.Constant(OnnxFormat.ToProto(tensors[0]));
    }

    private object? Literal(int index, object?[] observed)
    {
        if (observed[0] is object[] list && observed.All(other => (other as object[])?.Length == list.Length))
        {
            return list.Select((_, item) => Literal(index, [.. observed.Select(other => ((object[])other!)[item])])).ToArray();
        }

        if (observed.All(other => Equals(other, observed[0]))) return observed[0];
        Value? formula = observed.All(static one => one is long) ? solver.Solve([.. observed.Cast<long>()])
            : observed.All(static one => one is double) ? solver.Solve([.. observed.Cast<double>()])
            : null;
        if (formula is not null) return new DynamicNumber(formula);

        TraceNode user = first.Nodes.Skip(index).First(static node => node.Kind == NodeKind.Operator);
        bool followsValues = traces.Zip(observed).Any(other => !Equals(other.Second, observed[0])
            && inputNames.Index().All(input => other.First.Types[input.Index]!.Shape.SequenceEqual(first.Types[input.Index]!.Shape)));
        throw followsValues
            ? TraceChecks.FollowsValues(user)
            : new ExportException(
                ExportFailure.SizeDependent,
                $"an argument of {user} ({string.Join(", ", observed.Distinct())}) depends on the input size in a way that ONNX export "
                + "cannot express: fix that axis's size");
    }
}
