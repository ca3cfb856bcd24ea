using Skein.Data.Migrations;
using Skein.Data.Storage.Lake;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;

namespace Skein.Workloads.Language.Corpus;

/// <summary>Tells the texts of a path from its tables and its other files.</summary>
/// <remarks>
/// If a folder has both a <c>.zst</c> or <c>.bz2</c> file and its decompressed copy, only the copy is read. A truncated file is refused. A
/// model can also be trained from scratch on a table of prompts or chats without a column <c>text</c>. Such a table is treated as in
/// fine-tuning, with a default context of 512 tokens.
/// </remarks>
/// <param name="path">A file, folder, pattern or URL.</param>
/// <param name="unpacks">See <see cref="DataRuleSet.UnpacksCorpora"/>.</param>
internal sealed class CorpusListing(string path, bool unpacks)
{
    private readonly FileListing listing = new(path) { IsPinned = true };
    private bool? translatesNames;

    private ContentNames Contents => field ??= new(listing);

    // No stored run has read a folder without plain texts as texts, so the rules do not matter for it.
    private bool TranslatesNames => translatesNames ??= unpacks || !listing.Names.Any(CorpusFiles.HasTextExtension);

    /// <summary>Returns whether the corpus is texts, rather than a table.</summary>
    /// <param name="isText">Says by its name whether a single file is a text.</param>
    /// <exception cref="InvalidDataException">It is a raw dump of a wiki.</exception>
    public bool HoldsTexts(Func<string, bool> isText)
    {
        if (listing.IsSingle) return IsSingleText(isText);
        if (LakeTables.Find(listing, []) is not null) return false;
        string[] names = listing.Names;
        if (names.Any(static name => FileFormats.Likelihood(name) == 2)) return false;

        // The index beside a dump is not part of the corpus.
        bool hasExtract = names.Any(name => CorpusFiles.HasTableExtension(Translate(name)) || (IsText(name) && !IsDumpIndex(name)));
        if (!hasExtract && Array.Find(names, IsXml) is { } dump) RefuseDump(listing.Describe(dump));

        string[] otherData = Array.FindAll(names, MayHoldOtherData);
        if (otherData is []) return names.Any(IsText);

        // Beside JSON files, Spark's parts or archives, a README or a LICENSE.txt is not part of the corpus.
        long textBytes = names.Where(name => FileFormats.ExtensionOf(Translate(name)) == ".txt").Sum(MeasureFile);
        return textBytes > 0 && textBytes > otherData.Sum(MeasureFile);
    }

    public IEnumerable<DataFile> ListTexts(List<Notice> notices)
    {
        ILookup<bool, string> isText = listing.Names.ToLookup(name => listing.IsSingle || IsText(name));
        listing.Case.Note(notices.Add);
        if (isText[false].Any())
        {
            string others = Plural.Count(isText[false].Count(), "other file");
            notices.Add(NoticeCode.UnusedFile, $"ignored {others} in {path}, such as {isText[false].First()}");
        }

        return isText[true].Select(listing.Describe);
    }

    // The parts of a large dump end like .xml-p1p41242.bz2.
    private static bool IsXml(string name) =>
        FileFormats.ExtensionOf(FileFormats.RemoveCodec(name)).StartsWith(".xml", StringComparison.Ordinal);

    private static bool IsDumpIndex(string name) => name.Contains("multistream-index", StringComparison.Ordinal);

    private static void RefuseDump(DataFile file)
    {
        if (!FileFormats.ReadStart(file).Contains("<mediawiki", StringComparison.Ordinal)) return;
        throw new InvalidDataException(
            $"{file.Name} is a raw MediaWiki dump, which is mostly markup: extract its articles with 'wikiextractor DUMP -o FOLDER' and "
            + "pass that folder, or download Wikipedia as Parquet. To learn the markup itself, rename the file to .txt");
    }

    private bool IsSingleText(Func<string, bool> isText)
    {
        // No stored run has read such a file, so the rules do not matter for it.
        bool hasCodec = FileFormats.RemoveCodec(listing.Path) != listing.Path;
        if (!unpacks && !hasCodec) return isText(listing.Path) && listing.IsParquet("") != true;
        if (IsXml(listing.Path)) RefuseDump(listing.Describe(""));
        if (!isText(Contents.Translate(""))) return false;
        if (listing.IsParquet("") is not { } isParquet) return true;
        return !isParquet && !WikiExtractorFile.IsStart(FileFormats.ReadStart(listing.Describe("")));
    }

    private string Translate(string name) => TranslatesNames ? Contents.Translate(name) : name;

    private bool IsText(string name) => CorpusFiles.HasTextExtension(Translate(name));

    private long MeasureFile(string name) => listing.Describe(name).Length;

    private bool MayHoldOtherData(string name) =>
        !IsText(name) && (FileFormats.Likelihood(Translate(name)) > 0 || FileFormats.ExtensionOf(name) is ".zst" or ".xz" or ".bz2");
}
