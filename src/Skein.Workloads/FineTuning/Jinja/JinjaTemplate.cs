using System.Runtime.CompilerServices;
using System.Text;

namespace Skein.Workloads.FineTuning.Jinja;

/// <summary>
/// The subset of Jinja that chat templates use: <c>if</c>, <c>for</c>, <c>set</c>, <c>macro</c> and expressions over the values of
/// JSON. Anything else throws <see cref="NotSupportedException"/> instead of rendering differently. Thread-safe.
/// </summary>
internal sealed class JinjaTemplate
{
    private const int MaxDepth = 32;

    private readonly List<JinjaPiece> pieces;
    private readonly Action<JinjaScope> body;
    private int at, loops;

    /// <exception cref="NotSupportedException">The template is malformed, or has a statement outside the subset.</exception>
    public JinjaTemplate(string source)
    {
        pieces = JinjaLexer.Split(source);
        body = Block(0, "").Body;
        Names = pieces.SelectMany(static piece => piece.Tokens).Select(static token => token.Trim('\'', '"')).ToHashSet();
    }

    /// <summary>The names and strings in its tags, which include every field that it reads.</summary>
    public IReadOnlySet<string> Names { get; }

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
        if (depth > MaxDepth) throw new NotSupportedException($"its statements are nested more than {MaxDepth} deep");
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
            for (int step = 0; step < steps.Count && scope.Jump is null; step++) steps[step](scope);
        }
    }

    private static Evaluator Last(JinjaExpression tag)
    {
        Evaluator value = tag.Expression();
        tag.End();
        return value;
    }

    private static void Bind(JinjaScope scope, List<string> names, object? item)
    {
        List<object?> values = names.Count == 1 ? [item] : JinjaValues.Items(item);
        if (values.Count != names.Count) throw new NotSupportedException($"it unpacks {values.Count} values into {names.Count} names");
        foreach ((string name, object? value) in names.Zip(values)) scope[name] = value;
    }

    /// <summary>Parses a block that has its own variables, and returns the function that renders it.</summary>
    private Func<JinjaScope, string> Captured(int depth, string end)
    {
        int outer = loops;
        loops = 0;
        Action<JinjaScope> block = Block(depth, end).Body;
        loops = outer;
        return scope =>
        {
            JinjaScope inner = scope.Nested(new());
            block(inner);
            return inner.Output.ToString();
        };
    }

    private Action<JinjaScope> Set(JinjaExpression tag, int depth)
    {
        (List<string> names, string? field) = (tag.Names(), tag.Accept(".") ? tag.Name() : null);
        Evaluator value = tag.Accept("=") ? tag.Expression() : tag.Filters(Captured(depth, "endset").Invoke);
        tag.End();
        if (field is null) return scope => Bind(scope, names, value(scope));
        return scope => (scope[names[0]] as JinjaNamespace ?? throw new NotSupportedException($"'{names[0]}' is no namespace"))
            .Fields[field] = value(scope);
    }

    private Action<JinjaScope> Macro(JinjaExpression tag, int depth)
    {
        (string name, List<(string Name, Evaluator? Default)> parameters) = (tag.Name(), tag.Parameters());
        tag.End();
        Func<JinjaScope, string> render = Captured(depth, "endmacro");
        return scope => scope[name] = new JinjaMacro(call =>
        {
            if (!RuntimeHelpers.TryEnsureSufficientExecutionStack()) throw new NotSupportedException($"'{name}' calls itself too often");
            Dictionary<string, object?> given = call.Bind(name, [.. parameters.Select(static parameter => parameter.Name)]);
            JinjaScope inner = scope.Nested();
            foreach ((string parameter, Evaluator? usual) in parameters)
            {
                inner[parameter] = given.TryGetValue(parameter, out object? value) ? value
                    : usual is null ? JinjaValues.Undefined
                    : usual(inner);
            }

            return render(inner);
        });
    }

    private Action<JinjaScope> Statement(string keyword, JinjaExpression tag, int depth) => keyword switch
    {
        "if" => If(tag, depth),
        "for" => For(tag, depth),
        "set" => Set(tag, depth),
        "macro" => Macro(tag, depth),
        "break" or "continue" when loops > 0 => scope => scope.Jump = keyword,
        // Marks the answers, which ChatTemplate finds by itself.
        "generation" when Captured(depth, "endgeneration") is var marked => scope => scope.Write(marked(scope)),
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
        List<string> names = tag.Names();
        tag.Expect("in");
        (Evaluator sequence, Evaluator? filter) = (tag.Or(), tag.Accept("if") ? tag.Expression() : null);
        tag.End();
        loops++;
        (Action<JinjaScope> each, string end, _) = Block(depth, "else", "endfor");
        loops--;
        Func<JinjaScope, string>? otherwise = end == "else" ? Captured(depth, "endfor") : null;
        return scope =>
        {
            List<object?> items =
                JinjaValues.Items(sequence(scope)).FindAll(item => filter is null || JinjaValues.IsTrue(filter(Bound(scope, item))));
            bool hasFinishedOne = false;
            for (int i = 0; i < items.Count; i++)
            {
                JinjaScope inner = Bound(scope, items[i]);
                inner["loop"] = new JinjaLoop(items, i);
                each(inner);
                hasFinishedOne |= inner.Jump is null;
                if (inner.Jump == "break") break;
            }

            if (!hasFinishedOne && otherwise is not null) scope.Write(otherwise(scope));
        };

        JinjaScope Bound(JinjaScope scope, object? item)
        {
            JinjaScope inner = scope.Nested();
            Bind(inner, names, item);
            return inner;
        }
    }
}

/// <summary>The variables of a template or of one iteration of a loop, and the text so far.</summary>
internal sealed class JinjaScope(Dictionary<string, object?> variables, JinjaScope? parent = null, StringBuilder? output = null)
{
    private const int MaxIterations = 10_000_000;

    private int iterations;

    public StringBuilder Output { get; } = output ?? parent?.Output ?? new();

    /// <summary><c>break</c> or <c>continue</c>, once this iteration has reached one.</summary>
    public string? Jump { get; set; }

    private JinjaScope Root => parent?.Root ?? this;

    public object? this[string name]
    {
        get => variables.TryGetValue(name, out object? value) ? value : parent is null ? JinjaValues.Undefined : parent[name];
        set => variables[name] = value;
    }

    public JinjaScope Nested(StringBuilder? captured = null) => ++Root.iterations <= MaxIterations
        ? new([], this, captured)
        : throw new NotSupportedException($"it loops more than {MaxIterations:N0} times");

    public void Write(string text)
    {
        JinjaValues.CheckLength((long)Output.Length + text.Length);
        Output.Append(text);
    }
}
