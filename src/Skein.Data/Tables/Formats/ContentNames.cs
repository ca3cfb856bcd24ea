namespace Skein.Data.Tables.Formats;

/// <summary>
/// Names listed files by their content, so that the extension tells a table from a text: <c>a.jsonl.zst</c> becomes <c>a.jsonl</c>, and
/// <c>wiki_00</c> or <c>a.bz2</c> gets an extension. Not thread-safe.
/// </summary>
internal sealed class ContentNames(FileListing listing)
{
    private const string OfTables = ".jsonl", OfTexts = ".txt";

    private readonly HashSet<string> listed = [.. listing.Names];

    // One file stands for all of its kind, since each look may be a download.
    private readonly Dictionary<bool, string> extensionByIsWiki = [];

    /// <summary>Returns the name for one of the listing's. A file beside its decompressed copy keeps its own, and so is not read.</summary>
    public string Translate(string name)
    {
        string stored = listing.IsSingle ? listing.Path : name;
        string inner = FileFormats.RemoveCodec(stored);
        bool isWiki = WikiExtractorFile.IsName(stored);
        if (inner != stored && listed.Contains(inner)) return stored;
        bool lacksExtension = isWiki || (inner != stored && FileFormats.ExtensionOf(inner) == "");
        if (!lacksExtension) return inner;
        if (extensionByIsWiki.TryGetValue(isWiki, out string? known)) return inner + known;

        string start = FileFormats.ReadStart(listing.Describe(name));
        if (start == "") return stored;
        extensionByIsWiki[isWiki] = WikiExtractorFile.IsStart(start) || start is ['{', '"', ..] ? OfTables : OfTexts;
        return inner + extensionByIsWiki[isWiki];
    }
}
