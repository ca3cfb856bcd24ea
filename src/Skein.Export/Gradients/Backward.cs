namespace Skein.Export.Gradients;

/// <summary>Returns the gradient of the loss with respect to one input of a node.</summary>
internal delegate Value GradientRule(Backward node, int input);

/// <summary>A node of the forward pass as a <see cref="GradientRule"/> sees it.</summary>
/// <param name="Graph">The graph to append to.</param>
/// <param name="Values">The types and shapes of the forward pass.</param>
/// <param name="Node">The node.</param>
/// <param name="Gradients">The gradient of each output; null where the loss does not depend on it.</param>
internal sealed record Backward(
    GraphBuilder Graph, IReadOnlyDictionary<string, ProbedValue> Values, NodeProto Node, IReadOnlyList<Value?> Gradients)
{
    /// <summary>The first input.</summary>
    public Value X => this[0];

    /// <summary>The first output.</summary>
    public Value Y => ValueOf(Node.Output[0]);

    /// <summary>The gradient of the first output.</summary>
    public Value G => Gradients[0] ?? throw Unsupported("when only its secondary outputs are used");

    /// <summary>The attributes of a node that has only integers and lists of them.</summary>
    public (string, object)[] IntegerAttributes =>
        [.. Node.Attribute.Select(static one => (one.Name, one.Ints.Count > 0 ? one.Ints.ToArray() : (object)one.I))];

    public Value this[int input] => ValueOf(Node.Input[input]);

    /// <summary>Returns a value of the forward pass. Rules never depend on which type other than float32 it has.</summary>
    public Value ValueOf(string name) =>
        new(Graph, name, Values[name].IsFloat ? DataType.Float : DataType.Undefined) { Shape = Values[name].Shape };

    public bool Has(int input) => input < Node.Input.Count && Node.Input[input].Length > 0;

    public long Int(string name, long absent) => Find(name)?.I ?? absent;

    public double Float(string name, double absent) => Find(name)?.F ?? absent;

    public string? Text(string name) => Find(name)?.S.ToStringUtf8();

    public long[]? Ints(string name) => Find(name)?.Ints.ToArray();

    /// <summary>Returns the attribute <c>axis</c>, counted from the front of the first input.</summary>
    public int Axis(long absent) => (int)((Int("axis", absent) + X.Rank) % X.Rank);

    /// <summary>Sums a gradient with the output's shape over the dimensions along which an input was broadcast.</summary>
    public Value Unbroadcast(Value gradient, int input)
    {
        long[] from = Y.Shape, to = this[input].Shape;
        int added = from.Length - to.Length;
        Value sum = gradient.Sum(
            [.. Enumerable.Range(0, from.Length).Where(axis => from[axis] != 1 && (axis < added || to[axis - added] == 1))]);
        return added == 0 ? sum : sum.ReshapeLike(this[input]);
    }

    /// <summary>Creates the error for a node that cannot be differentiated.</summary>
    public NotSupportedException Unsupported(string? detail = null) => new(
        $"the operator {Node.OpType} (node {Node.Name}) has no gradient rule{(detail is null ? "" : $" {detail}")}");

    private AttributeProto? Find(string name) => Node.Attribute.FirstOrDefault(attribute => attribute.Name == name);
}
