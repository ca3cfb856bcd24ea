namespace Skein.Export.Lowering;

/// <summary>Translates one ATen operator. A result is null if ONNX cannot compute it; that is an error only where it is used.</summary>
internal delegate Value?[] Rule(Call call);

/// <summary>
/// The rule for each ATen operator. To support another one, add a line to the fitting <c>Rules</c> class and one to operator-rules.txt.
/// An in-place operator such as <c>add_</c> uses the rule of <c>add</c>.
/// </summary>
/// <remarks>
/// Every rule is tested against LibTorch on zeros, infinities, and tiny and large values.
/// </remarks>
internal sealed class OperatorTable
{
    private readonly Dictionary<string, Rule> rules = [];
    private readonly HashSet<string> views = [];

    private OperatorTable()
    {
        ArithmeticRules.AddTo(this);
        ActivationRules.AddTo(this);
        ReductionRules.AddTo(this);
        ShapeRules.AddTo(this);
        IndexingRules.AddTo(this);
        FactoryRules.AddTo(this);
        MatrixRules.AddTo(this);
        ConvolutionRules.AddTo(this);
        ResamplingRules.AddTo(this);
        PoolingRules.AddTo(this);
        NormalizationRules.AddTo(this);
        RecurrentRules.AddTo(this);
        LossRules.AddTo(this);
    }

    public static OperatorTable Instance { get; } = new();

    public IEnumerable<string> Names => rules.Keys;

    public Rule? Find(string name) => rules.GetValueOrDefault(name);

    /// <summary>Whether the operator's results can share memory with its first argument.</summary>
    public bool IsView(string name) => views.Contains(name);

    /// <summary>Adds a rule under one or more names, separated by spaces.</summary>
    public void Add(string names, Func<Call, Value> rule) => AddMany(names, call => [rule(call)]);

    /// <summary>Adds a rule with several results.</summary>
    public void AddMany(string names, Rule rule)
    {
        foreach (string name in names.Split(' ')) rules.Add(name, rule);
    }

    /// <summary>Adds the rule of a view. It must work for any element type, because writes apply it to a tensor of positions.</summary>
    public void AddView(string names, Func<Call, Value> rule) => AddViews(names, call => [rule(call)]);

    /// <inheritdoc cref="AddView"/>
    public void AddViews(string names, Rule rule)
    {
        AddMany(names, rule);
        views.UnionWith(names.Split(' '));
    }
}
