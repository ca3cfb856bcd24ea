using System.Globalization;
using System.Text;

namespace Skein.Hosting.Clusters;

/// <summary>Writes users' text into Bash scripts as data.</summary>
internal static class Bash
{
    /// <summary>Returns one literal word on one line, so that no text can start a line that sbatch would read as a directive.</summary>
    public static string Quote(string word)
    {
        if (word.Length > 0 && word.All(static letter => char.IsAsciiLetterOrDigit(letter) || "-_./:,+@".Contains(letter))) return word;
        if (!word.Any(IsControl)) return $"'{word.Replace("'", @"'\''", StringComparison.Ordinal)}'";
        var quoted = new StringBuilder("$'");
        foreach (char letter in word)
        {
            if (IsControl(letter) || letter is '\'' or '\\') quoted.Append(CultureInfo.InvariantCulture, $"\\x{(int)letter:x2}");
            else quoted.Append(letter);
        }

        return quoted.Append('\'').ToString();
    }

    /// <summary>Returns the lines that export a job's variables.</summary>
    public static string Exports(ClusterJob job) =>
        string.Join('\n', NodeCommand.Environment(job).Select(static variable => $"export {variable.Key}={Quote(variable.Value)}"));

    private static bool IsControl(char letter) => letter is < ' ' or '\x7f';
}
