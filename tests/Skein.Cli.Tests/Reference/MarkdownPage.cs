namespace Skein.Cli.Tests;

/// <summary>Builds a generated page of the manual. Its lines end with a line feed on every system.</summary>
internal sealed class MarkdownPage
{
    public const string UpdateVariable = "UPDATE_REFERENCE";
    public const string UpdateCommand = $"{UpdateVariable}=1 ./test all --filter-class '*.ReferenceTests'";

    private readonly List<string> blocks = [];

    /// <param name="title">The page's heading.</param>
    /// <param name="source">The code that a contributor must edit to change the page.</param>
    public MarkdownPage(string title, string source)
    {
        AddHeading(1, title);
        Add($"> This page is generated from {source}.\n> To renew it, run `{UpdateCommand}`.");
    }

    public void Add(string markdown) => blocks.Add(markdown.ReplaceLineEndings("\n"));

    public void AddHeading(int level, string title) => Add($"{new string('#', level)} {title}");

    public void AddTable(string[] headers, IEnumerable<string[]> rows)
    {
        string[] rules = [.. headers.Select(static _ => "---")];
        IEnumerable<string> lines = rows.Prepend(rules).Prepend(headers).Select(FormatRow);
        Add(string.Join('\n', lines));
    }

    /// <summary>Returns the anchor of a heading, as GitHub and DocFX name it.</summary>
    public static string NameAnchor(string heading)
    {
        IEnumerable<char> kept = heading.ToLowerInvariant().Where(static letter => char.IsLetterOrDigit(letter) || letter is ' ' or '-');
        return string.Concat(kept).Replace(' ', '-');
    }

    /// <summary>Escapes the characters of plain text that Markdown would take for markup. <see cref="AddTable"/> escapes bars.</summary>
    public static string Escape(string text) => text.Replace("<", "&lt;").Replace("*", @"\*").Replace("~", @"\~");

    /// <summary>Returns words as code, between commas.</summary>
    public static string FormatCode(IEnumerable<string> words) => string.Join(", ", words.Select(static word => $"`{word}`"));

    public override string ToString() => string.Join("\n\n", blocks) + "\n";

    private static string FormatRow(string[] cells)
    {
        IEnumerable<string> escaped = cells.Select(static cell => cell.ReplaceLineEndings(" ").Replace("|", @"\|"));
        return $"| {string.Join(" | ", escaped)} |";
    }
}
