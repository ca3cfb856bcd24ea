using System.Text.RegularExpressions;
using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Language.Constraints;
using Mapping = System.Collections.Generic.Dictionary<string, object?>;

namespace Skein.Workloads.Trained.Chat;

/// <summary>
/// Parses a model's tool calls. Training takes their syntax from the chat template, so this class does too: it has the template write calls
/// with known names and values, and turns the text around those into a regular expression. Arguments may be one JSON or Python mapping,
/// or names and values between any delimiters. Immutable and thread-safe.
/// </summary>
internal sealed partial class ToolCallSyntax
{
    // Mistral's templates take only ids of nine characters.
    private const string Name = "probename", Id = "probecall", FirstKey = "probea", SecondKey = "probeb", Word = "probeword";
    private const long Number = 73501;

    private const string Quoted = """(?:"(?>[^"\\]+|\\.)*"|'(?>[^'\\]+|\\.)*')""";
    private const string Nested = @"[{\[](?>(?:" + Quoted + @"|[^{}\[\]""']+|(?<depth>[{\[])|(?<-depth>[}\]]))*)(?(depth)(?!))[}\]]";

    private readonly Regex pattern;
    private readonly string sample;

    // The text from one call's arguments to the next call's name; null if it is unknown.
    private readonly string? separator;

    // The text before and after a string that is a single argument.
    private readonly string[] quotes;

    private ToolCallSyntax(string sample, string expression, string[] quotes, string? separator, bool takesSeveral)
    {
        pattern = new(expression, RegexOptions.Singleline | RegexOptions.ExplicitCapture, TimeSpan.FromSeconds(5));
        this.sample = sample;
        this.separator = separator;
        this.quotes = quotes;
        Head = sample.Split(Name)[0];
        Markup = sample + string.Concat(quotes);
        TakesSeveral = takesSeveral;
    }

    /// <summary>A text with all the tags of a call.</summary>
    public string Markup { get; }

    /// <summary>Whether the template can write an answer with more than one call.</summary>
    public bool TakesSeveral { get; }

    // The text before the first name.
    private string Head { get; }

    /// <summary>Returns the syntax in which calls are written; null if there is none that it reads back correctly.</summary>
    public static ToolCallSyntax? Learn(ToolCallWriter writer)
    {
        var probe = new ToolCall(Name, new Mapping { [FirstKey] = Number, [SecondKey] = Number }, Id);
        if (writer.Write(probe) is not { } sample || Describe(sample, writer) is not var (head, call, tail, quotes)) return null;

        string? pair = writer.Write(probe, probe);
        Match between = Regex.Match(pair ?? "", $"^{Loosen(head)}{call}(?<between>.*?)(?={Name}){call}", RegexOptions.Singleline);
        string? separator = between.Success ? between.Groups["between"].Value : null;
        string further = separator is null ? "" : $"(?:{Loosen(separator)}{call})*";
        string expression = Loosen(head) + call + further + Loosen(tail);
        var syntax = new ToolCallSyntax(sample, expression, quotes, separator, takesSeveral: pair is not null);

        var arguments = new Mapping { ["city"] = "New York", ["days"] = 2L };
        List<ToolCall> read = syntax.Parse(writer.Write(new ToolCall("f", arguments, Id)) ?? "", new() { ["f"] = [] }).Calls;
        return read is [{ Name: "f", Arguments: Mapping found }] && found.SequenceEqual(arguments) ? syntax : null;
    }

    /// <summary>Returns the texts with which a call of some tools may start.</summary>
    public string[] ListMarkers(IEnumerable<string> tools) => Head.Length > 0 ? [FirstTag().Match(Head).Value] : [.. tools];

    /// <summary>Returns the grammar of the answers that call some tools. Without JSON arguments, it covers only the first name.</summary>
    /// <param name="tools">The tools, each with the grammar of its arguments.</param>
    /// <param name="allowsSeveral">Whether an answer may have more than one call.</param>
    public Grammar BuildGrammar(Dictionary<string, JsonGrammar> tools, bool allowsSeveral)
    {
        string rest = sample[(Head.Length + Name.Length)..];
        bool isJson = rest.Contains($"\"{FirstKey}\"", StringComparison.Ordinal);
        if (!isJson || ProbedMapping().Split(rest) is not [var before, var after])
        {
            Grammar afterName = Grammar.Literal(FirstTag().Match(rest).Value, Grammar.Anything);
            return Grammar.Literal(Head, Grammar.Either(tools.Keys.Select(tool => Grammar.Literal(tool, afterName))));
        }

        return Grammar.Literal(Head, BuildAnyCall());

        Grammar BuildAnyCall() => Grammar.Defer(() => Grammar.Either(tools.Keys.Select(BuildCall)));

        Grammar BuildCall(string tool)
        {
            Grammar? another = allowsSeveral && separator is not null ? Grammar.Literal(separator, BuildAnyCall()) : null;
            Grammar ending = Grammar.Either(Grammar.Literal(after.Replace(Name, tool), Grammar.End), another);
            return Grammar.Literal(tool + before.Replace(Name, tool), tools[tool].Build(ending));
        }
    }

    /// <summary>Returns the calls in a text, and the rest of it. A malformed or unfinished call remains text.</summary>
    /// <param name="text">The text.</param>
    /// <param name="tools">The tools, each with the names of its string parameters.</param>
    public (List<ToolCall> Calls, string Text) Parse(string text, Dictionary<string, string[]> tools)
    {
        List<ToolCall> calls = [];
        try
        {
            return (calls, pattern.Replace(text, Extract));
        }
        catch (RegexMatchTimeoutException)
        {
            return ([], text);
        }

        string Extract(Match match)
        {
            ToolCall?[] found = [.. match.Groups["call"].Captures.Select(call => ReadCall(match, call, tools))];
            if (found.Contains(null)) return match.Value;
            calls.AddRange(found.OfType<ToolCall>());
            return "";
        }
    }

    // Returns the expression for one call from its name to the end of its arguments, and the sample's text around that part.
    private static (string Head, string Call, string Tail, string[] Quotes)? Describe(string sample, ToolCallWriter writer)
    {
        const string Start = @"(?<call>(?<name>(?>[\w.-]+))";
        if (sample.Split(Name, 2) is not [var head, var rest]) return null;
        if (ProbedMapping().Split(rest) is [var before, var after])
        {
            return (head, $"{Start}{Loosen(before)}(?<mapping>{Nested}))", after, []);
        }

        string[] parts = rest.Split([FirstKey, SecondKey, $"{Number}"], StringSplitOptions.None);
        string? empty = writer.Write(new ToolCall(Name, new Mapping(), Id))?.Split(Name, 2)[^1];
        string? word = writer.Write(new ToolCall(Name, new Mapping { [FirstKey] = Word }, Id));
        if (parts is not [var opening, var equals, var comma, _, var closing] || word is null) return null;

        // The whitespace next to a value is matched exactly, since any more belongs to the value.
        equals = Regex.Escape(equals);
        Match quoting = Regex.Match(word, $"{FirstKey}{equals}(.*){Word}(.*){Regex.Escape(closing)}$");
        string afterValue = $@"{Regex.Escape(comma)}[\w.-]+{equals}|{ToFirstTag(closing)}";
        string argument = $@"(?<key>[\w.-]+){equals}(?>(?<value>{Quoted}|{Nested}|.*?)(?={afterValue}))";
        int shared = closing.Reverse().Zip((empty ?? "").Reverse()).TakeWhile(static pair => pair.First == pair.Second).Count();
        string some = $"{Loosen(opening)}{argument}(?:{Regex.Escape(comma)}{argument})*{Loosen(closing[..^shared])}";
        string none = empty is null ? "" : $"|{Loosen(empty[..^shared])}";
        return (head, $"{Start}(?:{some}{none}))", closing[^shared..], [quoting.Groups[1].Value, quoting.Groups[2].Value]);

        static string ToFirstTag(string text) => text.Length == 0 ? "$" : Regex.Escape(FirstTag().Match(text).Value);
    }

    // Matches a template's text with any whitespace, ids and counters.
    private static string Loosen(string text)
    {
        IEnumerable<string> parts = Part().Matches(text).Select(static part => part.Value switch
        {
            Id or Name => @"[\w.:-]*",
            [>= '0' and <= '9', ..] => @"\d+",
            var other => Regex.Escape(other),
        });
        return string.Join(@"(?>\s*)", ["", .. parts, ""]);
    }

    // Python's syntax is read as a Jinja expression, which would turn an unquoted 2024-12-10 into 2002.
    private static object? ParseLiteral(string text) => OnlyLiterals().IsMatch(text) ? JinjaJson.Parse(text) : null;

    [GeneratedRegex(@"^(?>[\s{}\[\],:]|(?:" + Quoted + @"|-?[0-9.]+(?:[eE][-+]?[0-9]+)?|[A-Za-z]+)(?=\s*[,:}\]]))*$")]
    private static partial Regex OnlyLiterals();

    [GeneratedRegex($@"{Id}|{Name}|[0-9]+|[A-Za-z]+|\S")]
    private static partial Regex Part();

    [GeneratedRegex(@"^\s*(?:<[^<>]+>|\[\w+\]|\S)")]
    private static partial Regex FirstTag();

    [GeneratedRegex($$"""\{\s*["']{{FirstKey}}[^{}]*\}""")]
    private static partial Regex ProbedMapping();

    private ToolCall? ReadCall(Match match, Capture call, Dictionary<string, string[]> tools)
    {
        string name = Within("name")[0];
        // Without a tag, as in Llama 3's format, only the name tells a call from other JSON.
        if (!tools.TryGetValue(name, out string[]? strings) && FirstTag().Match(Head).Length <= 1) return null;
        if (Within("mapping") is [var json]) return ParseLiteral(json) is Mapping parsed ? new(name, parsed, Id: null) : null;

        Mapping arguments = [];
        foreach ((string key, string value) in Within("key").Zip(Within("value")))
        {
            arguments[key] = ReadValue(value, isString: strings?.Contains(key) == true);
        }

        return new(name, arguments, Id: null);

        string[] Within(string kind) =>
        [
            .. from part in match.Groups[kind].Captures
               where part.Index >= call.Index && part.Index < call.Index + call.Length
               select part.Value,
        ];
    }

    private object? ReadValue(string text, bool isString)
    {
        if (isString && quotes[0].Length == 0) return text;
        if (ParseLiteral($"[{text}]") is List<object?> and [var value]) return value;
        bool isQuoted = text.StartsWith(quotes[0], StringComparison.Ordinal) && text.AsSpan(quotes[0].Length).EndsWith(quotes[1]);
        return isQuoted ? text[quotes[0].Length..^quotes[1].Length] : text;
    }
}
