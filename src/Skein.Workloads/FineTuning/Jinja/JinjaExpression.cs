using System.Globalization;

namespace Skein.Workloads.FineTuning.Jinja;

/// <summary>Evaluates a parsed expression.</summary>
internal delegate object? Evaluator(JinjaScope scope);

/// <summary>Parses the tokens of one tag by recursive descent, with Jinja's operator precedence.</summary>
internal sealed class JinjaExpression(string[] tokens)
{
    private const int MaxTokens = 1000, MaxDepth = 32;

    private int at, depth;

    private string Next => at < tokens.Length ? tokens[at] : "";

    // A test takes one argument without parentheses, as in "is divisibleby 2".
    private bool StartsOperand => Next is [var first, ..] and not ("and" or "or" or "else" or "if")
        && (char.IsLetterOrDigit(first) || first is '\'' or '"' or '[' or '_');

    public bool Accept(string token)
    {
        if (Next != token) return false;
        at++;
        return true;
    }

    public void Expect(string token)
    {
        if (!Accept(token)) throw Unexpected();
    }

    /// <summary>Checks that the tag has no further tokens.</summary>
    public void End() => Expect("");

    public string Name() => Next is [var first, ..] && (char.IsLetter(first) || first == '_') ? tokens[at++] : throw Unexpected();

    public Evaluator Expression()
    {
        if (++depth > MaxDepth || tokens.Length > MaxTokens) throw new NotSupportedException("an expression is too long or too deep");
        Evaluator value = Or();
        if (Accept("if"))
        {
            (Evaluator yes, Evaluator condition) = (value, Or());
            Evaluator no = Accept("else") ? Expression() : static _ => JinjaValues.Undefined;
            value = scope => JinjaValues.IsTrue(condition(scope)) ? yes(scope) : no(scope);
        }

        depth--;
        return value;
    }

    /// <summary>Parses the parameters of a macro, with their defaults.</summary>
    public List<(string Name, Evaluator? Default)> Parameters()
    {
        Expect("(");
        return Separated(")", () => (Name(), Accept("=") ? Expression() : null));
    }

    /// <summary>Parses the names that a loop or an assignment binds.</summary>
    public List<string> Names()
    {
        bool isEnclosed = Accept("(");
        List<string> names = [Name()];
        while (Accept(",")) names.Add(Name());
        if (isEnclosed) Expect(")");
        return names;
    }

    /// <summary>Parses an expression that is not conditional.</summary>
    public Evaluator Or() => Chain(And, ["or"]);

    private static Evaluator Constant(object? value) => _ => value;

    private Evaluator And() => Chain(Not, ["and"]);

    private Evaluator Not()
    {
        if (!Accept("not")) return Comparison();
        Evaluator value = Not();
        return scope => !JinjaValues.IsTrue(value(scope));
    }

    // Python chains comparisons such as a < b < c; the token after the first one is then refused.
    private Evaluator Comparison()
    {
        Evaluator left = Sum();
        bool isNegated = Accept("not");
        if (isNegated && Next != "in") throw Unexpected();
        if (Next is not ("==" or "!=" or "<" or "<=" or ">" or ">=" or "in")) return left;
        (string name, Evaluator right) = (tokens[at++], Sum());
        return scope => JinjaValues.Compare(name, left(scope), right(scope)) != isNegated;
    }

    private Evaluator Sum() => Chain(() => Chain(() => Chain(Filtered, ["*", "/", "//", "%"]), ["~"]), ["+", "-"]);

    private Evaluator Chain(Func<Evaluator> operand, string[] operators)
    {
        Evaluator value = operand();
        while (operators.Contains(Next))
        {
            (Evaluator left, string name, Evaluator right) = (value, tokens[at++], operand());
            value = name is "and" or "or"
                ? scope => left(scope) is var first && JinjaValues.IsTrue(first) == (name == "or") ? first : right(scope)
                : scope => JinjaValues.Apply(name, left(scope), right(scope));
        }

        return value;
    }

    private Evaluator Filtered()
    {
        bool isNegative = Accept("-");
        Evaluator operand = Postfix();
        return Filters(isNegative ? scope => JinjaValues.Apply("-", 0L, operand(scope)) : operand);
    }

    /// <summary>Parses the filters and tests that follow a value.</summary>
    public Evaluator Filters(Evaluator value)
    {
        while (Next is "|" or "is")
        {
            bool isTest = tokens[at++] == "is", isNegated = isTest && Accept("not");
            (Evaluator input, string name) = (value, Name());
            Func<JinjaScope, JinjaArguments> arguments = Accept("(") ? Arguments()
                : isTest && StartsOperand && Postfix() is var only ? scope => new([only(scope)], [])
                : static _ => new([], []);
            value = isTest
                ? scope => JinjaFunctions.Test(name, input(scope), arguments(scope).Positional) != isNegated
                : scope => JinjaFunctions.Filter(name, input(scope), arguments(scope));
        }

        return value;
    }

    private Evaluator Postfix()
    {
        Evaluator value = Primary();
        while (Next is "." or "[")
        {
            Evaluator owner = value;
            if (tokens[at++] == "[") value = Subscript(owner);
            else if (Next is [>= '0' and <= '9', ..] && Primary() is var index)
            {
                value = scope => JinjaValues.Item(owner(scope), index(scope));
            }
            else if (Name() is var name && Accept("("))
            {
                Func<JinjaScope, JinjaArguments> arguments = Arguments();
                value = scope => JinjaFunctions.Method(name, owner(scope), arguments(scope));
            }
            else value = scope => JinjaValues.Attribute(owner(scope), name);
        }

        return value;
    }

    private Evaluator Subscript(Evaluator owner)
    {
        Evaluator start = Bound();
        if (Accept("]")) return scope => JinjaValues.Item(owner(scope), start(scope));
        Expect(":");
        (Evaluator stop, Evaluator step) = (Bound(), Accept(":") ? Bound() : Constant(null));
        Expect("]");
        return scope => JinjaValues.Slice(owner(scope), start(scope), stop(scope), step(scope));

        Evaluator Bound() => Next is ":" or "]" ? Constant(null) : Expression();
    }

    private Evaluator Primary()
    {
        if (Next is ['\'' or '"', ..])
        {
            string text = "";
            while (Next is ['\'' or '"', ..]) text += JinjaLexer.Unquote(tokens[at++]);
            return Constant(text);
        }

        if (long.TryParse(Next, NumberStyles.None, CultureInfo.InvariantCulture, out long number) && Accept(Next)) return Constant(number);
        if (Next is [>= '0' and <= '9', ..]) return Constant(double.Parse(tokens[at++], CultureInfo.InvariantCulture));
        if (Accept("[")) return ListOf(Separated("]", Expression));
        if (Accept("("))
        {
            List<Evaluator> items = Separated(")", Expression);
            return items is [var only] && tokens[at - 2] != "," ? only : ListOf(items);
        }

        if (Accept("{"))
        {
            List<(Evaluator Key, Evaluator Value)> entries =
                Separated("}", () => (Expression(), Accept(":") ? Expression() : throw Unexpected()));
            return scope => entries.ToDictionary(entry => JinjaValues.Text(entry.Key(scope)), entry => entry.Value(scope));
        }

        string name = Name();
        if (name is "true" or "True" or "false" or "False") return Constant(name[0] is 't' or 'T');
        if (name is "none" or "None") return Constant(null);
        if (!Accept("(")) return scope => scope[name];
        Func<JinjaScope, JinjaArguments> arguments = Arguments();
        return scope => scope[name] is JinjaMacro macro ? macro(arguments(scope)) : JinjaFunctions.Call(name, arguments(scope));

        static Evaluator ListOf(List<Evaluator> items) => scope => items.ConvertAll(item => item(scope));
    }

    private Func<JinjaScope, JinjaArguments> Arguments()
    {
        List<(string? Name, Evaluator Value)> all = Separated(")", () =>
        {
            string? name = at + 1 < tokens.Length && tokens[at + 1] == "=" ? Name() : null;
            if (name is not null) at++;
            return (name, Expression());
        });
        return scope => new(
            [.. all.Where(static one => one.Name is null).Select(one => one.Value(scope))],
            all.Where(static one => one.Name is not null).ToDictionary(static one => one.Name!, one => one.Value(scope)));
    }

    private List<T> Separated<T>(string closing, Func<T> parse)
    {
        List<T> items = [];
        while (!Accept(closing))
        {
            items.Add(parse());
            if (Next != closing) Expect(",");
        }

        return items;
    }

    private NotSupportedException Unexpected() =>
        new($"it has the syntax '{string.Join(' ', tokens.Skip(at - 3).Take(6))}' in a tag");
}
