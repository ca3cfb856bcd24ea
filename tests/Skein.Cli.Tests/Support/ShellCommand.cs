using System.Text;
using System.Text.RegularExpressions;

namespace Skein.Cli.Tests;

/// <summary>Commands as somebody types them into a shell; as much of its grammar as the documents use.</summary>
internal static partial class ShellCommand
{
    /// <summary>The words of each command, one command a line; without comments, assignments of variables, redirections, pipes and
    /// <c>&amp;</c>.</summary>
    public static IReadOnlyList<string[]> Read(string script)
    {
        MatchCollection lines = Line().Matches(script.Replace("\\\n", " ", StringComparison.Ordinal));
        return [.. lines.Select(static line => Words(line.Value)).Where(static words => words.Length > 0)];
    }

    private static string[] Words(string line)
    {
        var words = new List<string>();
        StringBuilder? word = null;
        char quote = '\0';
        foreach (char letter in line)
        {
            if (quote != '\0')
            {
                if (letter == quote) quote = '\0';
                else word!.Append(letter);
            }
            else if (letter is '"' or '\'')
            {
                quote = letter;
                word ??= new StringBuilder();
            }
            else if (char.IsWhiteSpace(letter))
            {
                if (word is not null) words.Add(word.ToString());
                word = null;
            }
            else if (letter == '#' && word is null)
            {
                break;
            }
            else
            {
                (word ??= new StringBuilder()).Append(letter);
            }
        }

        if (quote != '\0') throw new FormatException($"a quotation mark is not closed: {line}");
        if (word is not null) words.Add(word.ToString());
        return
        [
            .. words.SkipWhile(static word => word.Contains('=', StringComparison.Ordinal) && !word.StartsWith('-'))
                .TakeWhile(static word => word is not ("&" or "|" or ">" or "2>&1")),
        ];
    }

    // A line break between quotation marks does not end the command.
    [GeneratedRegex("""(?:'[^']*'|"[^"]*"|#.*|.)+""")]
    private static partial Regex Line();
}
