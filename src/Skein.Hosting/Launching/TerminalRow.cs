using System.Text;
using System.Text.RegularExpressions;

namespace Skein.Hosting.Launching;

/// <summary>
/// Shares a terminal among the workers. Its last row shows an unfinished line, such as a progress bar or a prompt, and whole lines scroll
/// above it. Of several unfinished lines it shows the lowest rank's. It moves the cursor only by carriage returns, which every terminal
/// knows. Not thread-safe.
/// </summary>
/// <param name="readWidth">Returns the terminal's current number of columns.</param>
internal sealed partial class TerminalRow(Func<int> readWidth)
{
    // Each writer's unfinished line, the latest first.
    private readonly List<(Writer Writer, byte[] Text)> unfinished = [];
    private Writer? owner;
    private byte[] shown = [];

    /// <summary>Shows or updates a writer's unfinished line.</summary>
    /// <param name="writer">The line's source.</param>
    /// <param name="text">The whole line so far.</param>
    /// <param name="isRewritten">Whether it is cut at the terminal's edge, because a line that has wrapped cannot be rewritten.</param>
    public void Update(Writer writer, byte[] text, bool isRewritten)
    {
        unfinished.RemoveAll(entry => entry.Writer == writer);
        unfinished.Insert(0, (writer, isRewritten ? Encoding.UTF8.GetBytes(Cut(text, readWidth() - 1)) : text));
        Redraw();
    }

    /// <summary>Writes a whole line, which ends the writer's unfinished one; null only removes that one.</summary>
    public void Finish(Writer writer, byte[]? line)
    {
        unfinished.RemoveAll(entry => entry.Writer == writer);
        if (line is not null)
        {
            Draw(writer, [.. line, (byte)'\n']);
            (owner, shown) = (null, []);
        }

        Redraw();
    }

    /// <summary>Lets other code write whole lines above the unfinished one.</summary>
    public void Interrupt(Action write)
    {
        Erase();
        write();
        Redraw();
    }

    /// <summary>Drops the characters beyond a number of columns, but keeps the escape sequences, which may reset a colour.</summary>
    private static string Cut(byte[] text, int columns)
    {
        int used = 0;
        return Glyph().Replace(Encoding.UTF8.GetString(text), glyph =>
        {
            if (glyph.Value[0] == '\e') return glyph.Value;
            used += CountColumns(Rune.GetRuneAt(glyph.Value, 0));
            return used <= columns ? glyph.Value : "";
        });
    }

    // An upper bound: tabs, East Asian scripts and emoji may be wide.
    private static int CountColumns(Rune character) => character.Value switch
    {
        '\t' => 8,
        >= 0x2E80 or (>= 0x1100 and <= 0x115F) or (>= 0x2600 and <= 0x27BF) => 2,
        _ => Rune.GetUnicodeCategory(character) == UnicodeCategory.NonSpacingMark ? 0 : 1,
    };

    [GeneratedRegex(@"\e\[[0-?]*[ -/]*[@-~]|[\uD800-\uDBFF].|.")]
    private static partial Regex Glyph();

    private void Redraw()
    {
        if (unfinished.Count == 0)
        {
            Erase();
            return;
        }

        (Writer writer, byte[] text) = unfinished.MinBy(static entry => entry.Writer.Rank);
        Draw(writer, text);
        (owner, shown) = (writer, text);
    }

    private void Draw(Writer writer, byte[] text)
    {
        // Appending keeps what the user has typed behind a prompt.
        bool continues = owner == writer && text.AsSpan().StartsWith(shown);
        if (!continues) Erase();
        if (text.Length > shown.Length) writer.Write(text[shown.Length..]);
    }

    private void Erase()
    {
        if (owner is null) return;
        int columns = readWidth() - 1;
        bool hasWrapped = Cut(shown, columns) != Encoding.UTF8.GetString(shown);
        owner.Write(Encoding.UTF8.GetBytes(hasWrapped ? "\n" : $"\r{new string(' ', columns)}\r"));
        (owner, shown) = (null, []);
    }

    /// <summary>One output stream of one worker.</summary>
    internal sealed class Writer(int rank, Action<byte[]> write)
    {
        public int Rank => rank;

        public void Write(byte[] bytes) => write(bytes);
    }
}
