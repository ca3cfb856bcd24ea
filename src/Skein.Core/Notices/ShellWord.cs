using System.Text;
using System.Text.RegularExpressions;
using Skein.Core.Platform;

namespace Skein.Core.Notices;

/// <summary>Quotes the names and paths in a suggested command, so that it works when pasted into this system's shell.</summary>
internal static partial class ShellWord
{
    /// <summary>Returns one argument, in quotes only if it needs them.</summary>
    public static string Quote(string word) => Quote(word, HostSystem.HasWindowsShell);

    /// <inheritdoc cref="Quote(string)"/>
    public static string Quote(string word, bool isWindows)
    {
        string harmless = isWindows ? @"-_./:=,+\" : "-_./:=,+";
        bool isPlain = word.Length > 0 && word.All(letter => char.IsLetterOrDigit(letter) || harmless.Contains(letter));
        if (isPlain) return word;
        return isWindows ? EncloseForWindows(word) : EncloseForBash(word);
    }

    /// <summary>Returns an option with a list, such as <c>--ignore a,b</c>. It repeats the option if a name contains a comma.</summary>
    public static string QuoteList(string option, IReadOnlyList<string> names)
    {
        bool hasComma = names.Any(static name => name.Contains(','));
        IReadOnlyList<string> values = hasComma ? names : [string.Join(',', names)];
        return string.Join(' ', values.Select(value => $"{option} {Quote(value)}"));
    }

    /// <summary>Returns a literal on one line. Every POSIX shell reads it, unless the word has control characters.</summary>
    public static string EncloseForBash(string word)
    {
        if (!word.Any(IsControl)) return $"'{word.Replace("'", @"'\''", StringComparison.Ordinal)}'";
        var quoted = new StringBuilder("$'");
        foreach (char letter in word)
        {
            if (IsControl(letter) || letter is '\'' or '\\') quoted.Append(CultureInfo.InvariantCulture, $"\\x{(int)letter:x2}");
            else quoted.Append(letter);
        }

        return quoted.Append('\'').ToString();
    }

    // Double quotes suit both cmd and PowerShell. Where no form suits both, PowerShell wins, because it is the default shell.
    private static string EncloseForWindows(string word) => NeedsPowerShellLiteral().IsMatch(word)
        ? $"'{word.Replace("'", "''", StringComparison.Ordinal)}'"
        : $"\"{word.Replace("\"", "\"\"", StringComparison.Ordinal)}\"";

    private static bool IsControl(char letter) => letter is < ' ' or '\x7f';

    // Within double quotes, PowerShell expands variables and backticks, and under cmd a backslash escapes a following quote.
    [GeneratedRegex(@"\$[\w({$?^:]|`|\\(""|\z)")]
    private static partial Regex NeedsPowerShellLiteral();
}
