using System.Net;
using System.Text;
using System.Text.RegularExpressions;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// WikiExtractor's articles, each between a line <c>&lt;doc id="…"&gt;</c> and a line <c>&lt;/doc&gt;</c>, as the column <c>text</c>. A
/// redirect has nothing but its title, so its text is missing. The files look like XML, but their titles are not escaped.
/// </summary>
internal sealed partial class WikiExtractorFile : FileReader
{
    private const string Opening = "<doc id=", Closing = "</doc>";
    private const int ArticlesPerBatch = 256;

    private readonly DataFile file;

    public WikiExtractorFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        this.file = file;
        Names = ["text"];
        Kinds = [];
    }

    /// <summary>Returns whether a name is one that WikiExtractor gives its files, in any of its formats.</summary>
    public static bool IsName(string path) => FileName().IsMatch(Path.GetFileName(path));

    public static bool IsStart(string text) => text.StartsWith(Opening, StringComparison.Ordinal);

    public override bool StoresText(int column) => true;

    public override IEnumerable<RawBatch> Read(int[] columns, RowRange range)
    {
        IEnumerable<Article> wanted = ReadArticles().Where(article => article.Line >= range.First && article.Line < range.End);
        foreach (Article[] articles in wanted.Chunk(ArticlesPerBatch))
        {
            var texts = Column.FromTexts(Names[0], Array.ConvertAll(articles, static article => article.Text));
            long[] lines = Array.ConvertAll(articles, static article => article.Line);
            yield return new(Array.ConvertAll(columns, column => CellsOf(column, texts)), articles.Length, new(Name, "line", 0, lines));
        }
    }

    private static string? Clean(string body, string tag)
    {
        string text = body.Trim();
        bool isRedirect = text == "" || tag.Contains($" title=\"{text}\"", StringComparison.Ordinal);
        return isRedirect ? null : WebUtility.HtmlDecode(text);
    }

    private IEnumerable<Article> ReadArticles()
    {
        var body = new StringBuilder();
        string? tag = null;
        long start = 0;
        foreach ((long number, string line) in ReadLines())
        {
            if (tag is null)
            {
                if (string.IsNullOrWhiteSpace(line)) continue;
                tag = IsStart(line) ? line : throw Refuse(number, "is outside any <doc>");
                start = number;
            }
            else if (line.AsSpan().TrimEnd() is Closing)
            {
                yield return new(start, Clean(body.ToString(), tag));
                body.Clear();
                tag = null;
            }
            else if (IsStart(line) || body.Length > TextBlocks.MaxRowBytes) break;
            else body.Append(line).Append('\n');
        }

        if (tag is not null) throw Refuse(start, $"starts an article that no {Closing} ends");
    }

    private IEnumerable<(long Number, string Text)> ReadLines()
    {
        using var blocks = new TextBlocks(file.Open(), Name, Options.ToDecoding());
        while (blocks.MoveNext())
        {
            var decoded = new char[blocks.Bytes.Length];
            using var lines = new StringReader(new(decoded, 0, blocks.Decode(decoded)));
            for (long number = blocks.Line; lines.ReadLine() is { } line; number++) yield return (number, line);
        }
    }

    private InvalidDataException Refuse(long line, string problem) =>
        new($"{Name} is truncated or damaged: line {line} {problem}; copy or extract it again");

    [GeneratedRegex(@"^wiki_[0-9]+(\.(bz2|gz|zst))?$")]
    private static partial Regex FileName();

    private readonly record struct Article(long Line, string? Text);
}
