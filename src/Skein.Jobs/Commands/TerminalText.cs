using Skein.Core.Platform;

namespace Skein.Jobs.Commands;

/// <summary>Breaks sentences and commands into lines for a terminal. A word that is longer than a line stays whole.</summary>
internal static class TerminalText
{
    /// <summary>The most columns of a summary or a plan.</summary>
    public const int Width = 100;

    private const int NarrowestText = 30;
    private const string Continuation = " \\";

    /// <summary>Returns the lines of a text that follows <paramref name="head"/>, each indented to the end of the head.</summary>
    public static IEnumerable<string> Wrap(string head, string text, int width = Width) =>
        Fill(head, text.Split(' '), Math.Max(NarrowestText, width - head.Length), lineEnd: "");

    /// <summary>Returns the lines of shell words, which work when pasted together. An option stays with its value.</summary>
    public static IEnumerable<string> WrapCommand(string head, IEnumerable<string> words)
    {
        List<string> units = [];
        bool awaitsValue = false;
        foreach (string word in words.Select(ShellWord.Quote))
        {
            bool isOption = word.StartsWith("--", StringComparison.Ordinal);
            if (awaitsValue && !isOption) units[^1] += $" {word}";
            else units.Add(word);
            awaitsValue = isOption;
        }

        // No continuation suits both cmd and PowerShell.
        int room = HostSystem.HasWindowsShell ? int.MaxValue : Width - head.Length - Continuation.Length;
        return Fill(head, units, room, Continuation);
    }

    private static IEnumerable<string> Fill(string head, IReadOnlyList<string> words, int room, string lineEnd)
    {
        string line = words[0];
        foreach (string word in words.Skip(1))
        {
            if (line.Length + 1 + word.Length <= room)
            {
                line += $" {word}";
                continue;
            }

            yield return head + line + lineEnd;
            head = new string(' ', head.Length);
            line = word;
        }

        yield return head + line;
    }
}
