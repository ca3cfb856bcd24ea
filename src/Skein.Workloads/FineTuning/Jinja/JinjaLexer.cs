using System.Text.RegularExpressions;

namespace Skein.Workloads.FineTuning.Jinja;

/// <summary>A run of literal text, or a tag.</summary>
/// <param name="Kind"><c>{</c> for an expression, <c>%</c> for a statement, or a space for text.</param>
/// <param name="Text">The text, after whitespace control.</param>
/// <param name="Tokens">A tag's names, numbers, operators, and strings with their quotes.</param>
internal sealed record JinjaPiece(char Kind, string Text, string[] Tokens);

/// <summary>Splits a template into text and tags, with <c>trim_blocks</c> and <c>lstrip_blocks</c> as transformers sets them.</summary>
internal static partial class JinjaLexer
{
    /// <exception cref="NotSupportedException">The template cannot be read.</exception>
    public static List<JinjaPiece> Split(string source)
    {
        source = source.Replace("\r\n", "\n", StringComparison.Ordinal).Replace('\r', '\n');
        if (source.EndsWith('\n')) source = source[..^1];
        List<JinjaPiece> pieces = [];
        int at = 0;
        for (Match open = Opening().Match(source); open.Success; open = Opening().Match(source, at))
        {
            (char kind, string control, string text) = (open.Value[1], open.Value[2..], source[at..open.Index]);
            int line = text.LastIndexOf('\n') + 1;
            bool startsLine = (line > 0 || at == 0 || source[at - 1] == '\n') && text.AsSpan(line).IsWhiteSpace();
            pieces.Add(new(' ', control == "-" ? text.TrimEnd() : control == "" && kind != '{' && startsLine ? text[..line] : text, []));

            at = open.Index + open.Length;
            if (kind != '#') pieces.Add(new(kind, "", ReadTag(source, kind == '{' ? "}}" : "%}", ref at)));
            else if (source.IndexOf("#}", at, StringComparison.Ordinal) is >= 0 and var end) at = end + 2;
            else throw new NotSupportedException("a comment is not closed");

            if (source[at - 3] == '-') at = source.Length - source.AsSpan(at).TrimStart().Length;
            else if (kind != '{' && source[at - 3] != '+' && source.AsSpan(at) is ['\n', ..]) at++;
        }

        pieces.Add(new(' ', source[at..], []));
        return pieces;
    }

    /// <summary>Returns the value of a string token.</summary>
    public static string Unquote(string token) => Escape().Replace(token[1..^1], static escape => escape.Value[1] switch
    {
        'n' => "\n",
        't' => "\t",
        'r' => "\r",
        '\\' or '\'' or '"' => escape.Value[1..],
        'u' or 'x' when escape.Length > 2 => ((char)Convert.ToInt32(escape.Value[2..], 16)).ToString(),
        '\n' => "",
        // Python keeps the backslash of an escape sequence that it does not know.
        var other when char.IsAscii(other) && !"abfvuxUN01234567".Contains(other) => escape.Value,
        _ => throw new NotSupportedException($"it has the escape sequence {escape.Value}"),
    });

    private static string[] ReadTag(string source, string closing, ref int at)
    {
        List<string> tokens = [];
        for (int braces = 0; ;)
        {
            ReadOnlySpan<char> rest = source.AsSpan(at).TrimStart();
            at = source.Length - rest.Length;
            int control = rest is ['-' or '+', ..] ? 1 : 0;
            if (braces == 0 && rest[control..].StartsWith(closing))
            {
                at += control + closing.Length;
                return [.. tokens];
            }

            Match token = Token().Match(source, at);
            if (!token.Success) throw new NotSupportedException(rest.IsEmpty ? "a tag is not closed" : $"a tag has a stray {rest[0]}");
            braces += token.Value switch { "{" => 1, "}" => -1, _ => 0 };
            tokens.Add(token.Value);
            at += token.Length;
        }
    }

    [GeneratedRegex(@"\{[{%#][-+]?")]
    private static partial Regex Opening();

    [GeneratedRegex(@"\G(?:[A-Za-z_][A-Za-z_0-9]*|(?<!\.)[0-9]+\.[0-9]+|[0-9]+|"
        + """'(?>[^'\\]+|\\[\s\S])*'|"(?>[^"\\]+|\\[\s\S])*"|[=!<>]=|//|[-+*/%~|.,:()\[\]{}<>=])""")]
    private static partial Regex Token();

    [GeneratedRegex(@"\\(?:u[0-9a-fA-F]{4}|x[0-9a-fA-F]{2}|[\s\S])")]
    private static partial Regex Escape();
}
