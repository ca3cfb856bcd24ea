using System.Text;

namespace Skein.Workloads.FineTuning.Jinja;

/// <summary>
/// The subset of Jinja that chat templates use: <c>if</c>, <c>for</c>, <c>set</c> and expressions over strings, integers, lists and
/// mappings. Anything else throws <see cref="NotSupportedException"/> instead of rendering differently. Thread-safe.
/// </summary>
internal sealed class JinjaTemplate
{
    private const int MostDepth = 32;

    private readonly List<JinjaPiece> pieces;
    private readonly Action<JinjaScope> body;
    private int at;

    /// <exception cref="NotSupportedException">The template is malformed, or has a statement outside the subset.</exception>
    public JinjaTemplate(string source)
    {
        pieces = JinjaLexer.Split(source);
        body = Block(0, "").Body;
    }

    /// <exception cref="NotSupportedException">The template reached an operation outside the subset, or a limit.</exception>
    /// <exception cref="FormatException">The template called <c>raise_exception</c>.</exception>
    public string Render(Dictionary<string, object?> variables)
    {
        var scope = new JinjaScope(variables);
        body(scope);
        return scope.Output.ToString();
    }

    /// <summary>Parses up to one of the closing statements, and returns it with the rest of its tag. "" is the template's end.</summary>
    private (Action<JinjaScope> Body, string End, JinjaExpression Tag) Block(int depth, params string[] ends)
    {
        if (depth > MostDepth) throw new NotSupportedException($"its statements are nested more than {MostDepth} deep");
        List<Action<JinjaScope>> steps = [];
        while (at < pieces.Count)
        {
            JinjaPiece piece = pieces[at++];
            var tag = new JinjaExpression(piece.Tokens);
            if (piece.Kind == ' ') steps.Add(scope => scope.Write(piece.Text));
            else if (piece.Kind == '{' && Last(tag) is var value) steps.Add(scope => scope.Write(JinjaValues.Text(value(scope))));
            else if (tag.Name() is var keyword && ends.Contains(keyword)) return (Run, keyword, tag);
            else steps.Add(Statement(keyword, tag, depth + 1));
        }

        return ends is [""] ? (Run, "", new([])) : throw new NotSupportedException($"it lacks an '{ends[^1]}'");

        void Run(JinjaScope scope)
        {
            foreach (Action<JinjaScope> step in steps) step(scope);
        }
    }

    private static Evaluator Last(JinjaExpression tag)
    {
        Evaluator value = tag.Expression();
        tag.End();
        return value;
    }

    private static Action<JinjaScope> Set(JinjaExpression tag)
    {
        (string name, string? field) = (tag.Name(), tag.Accept(".") ? tag.Name() : null);
        tag.Expect("=");
        Evaluator value = Last(tag);
        if (field is null) return scope => scope[name] = value(scope);
        return scope =>
            (scope[name] as JinjaNamespace ?? throw new NotSupportedException($"'{name}' is no namespace")).Fields[field] = value(scope);
    }

    private Action<JinjaScope> Statement(string keyword, JinjaExpression tag, int depth) => keyword switch
    {
        "if" => If(tag, depth),
        "for" => For(tag, depth),
        "set" => Set(tag),
        // Marks the answers, which ChatTemplate finds by itself.
        "generation" when Block(depth, "endgeneration").Body is var marked => scope => marked(scope.Nested()),
        _ => throw new NotSupportedException($"it has the statement '{keyword}'"),
    };

    private Action<JinjaScope> If(JinjaExpression tag, int depth)
    {
        Evaluator condition = Last(tag);
        (Action<JinjaScope> then, string end, JinjaExpression rest) = Block(depth, "elif", "else", "endif");
        Action<JinjaScope>? otherwise = end switch { "elif" => If(rest, depth + 1), "else" => Block(depth, "endif").Body, _ => null };
        return scope => (JinjaValues.IsTrue(condition(scope)) ? then : otherwise)?.Invoke(scope);
    }

    private Action<JinjaScope> For(JinjaExpression tag, int depth)
    {
        List<string> names = [tag.Name()];
        while (tag.Accept(",")) names.Add(tag.Name());
        tag.Expect("in");
        (Evaluator sequence, Evaluator? filter) = (tag.Or(), tag.Accept("if") ? tag.Expression() : null);
        tag.End();
        Action<JinjaScope> each = Block(depth, "endfor").Body;
        return scope =>
        {
            List<object?> items =
                JinjaValues.Items(sequence(scope)).FindAll(item => filter is null || JinjaValues.IsTrue(filter(Bound(scope, item))));
            for (int i = 0; i < items.Count; i++)
            {
                JinjaScope inner = Bound(scope, items[i]);
                inner["loop"] = new JinjaLoop(items, i);
                each(inner);
            }
        };

        JinjaScope Bound(JinjaScope scope, object? item)
        {
            JinjaScope inner = scope.Nested();
            List<object?> values = names.Count == 1 ? [item] : JinjaValues.Items(item);
            if (values.Count != names.Count) throw new NotSupportedException($"it unpacks {values.Count} values into {names.Count} names");
            foreach ((string name, object? value) in names.Zip(values)) inner[name] = value;
            return inner;
        }
    }
}

/// <summary>The variables of a template or of one iteration of a loop, and the text so far.</summary>
internal sealed class JinjaScope(Dictionary<string, object?> variables, JinjaScope? parent = null)
{
    private const int MostIterations = 10_000_000;

    private int iterations;

    public StringBuilder Output { get; } = parent?.Output ?? new();

    private JinjaScope Root => parent?.Root ?? this;

    public object? this[string name]
    {
        get => variables.TryGetValue(name, out object? value) ? value : parent is null ? JinjaValues.Undefined : parent[name];
        set => variables[name] = value;
    }

    public JinjaScope Nested() => ++Root.iterations <= MostIterations
        ? new([], this)
        : throw new NotSupportedException($"it loops more than {MostIterations:N0} times");

    public void Write(string text)
    {
        JinjaValues.CheckLength((long)Output.Length + text.Length);
        Output.Append(text);
    }
}
