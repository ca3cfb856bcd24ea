using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;
using Skein.Data.Tables.Shares;

namespace Skein.Workloads.Language.Corpus;

/// <summary>The files of a corpus, in any storage: plain texts, or the files of a table.</summary>
internal sealed class CorpusFiles
{
    private readonly Func<List<Notice>, IEnumerable<DataFile>> list;

    private CorpusFiles(string name, bool isText, Func<List<Notice>, IEnumerable<DataFile>> list)
    {
        Name = name;
        IsText = isText;
        this.list = list;
        Files = [.. list(Notices)];
    }

    /// <summary>The King James Bible that is bundled with Skein.</summary>
    public static CorpusFiles Bible { get; } = new("the Bible", isText: true, static _ => [DescribeBible()]);

    /// <summary>The path, pattern or URL.</summary>
    public string Name { get; }

    public bool IsText { get; }

    public DataFile[] Files { get; }

    public List<Notice> Notices { get; } = [];

    public long Bytes => Files.Sum(static file => file.Length);

    /// <summary>Whether the path names one local file without compression.</summary>
    public bool IsPlainFile => File.Exists(Name) && !Name.EndsWith(".gz", StringComparison.OrdinalIgnoreCase);

    /// <summary>Whether this is one file of a size that may be read whole.</summary>
    public bool IsShortFile => Files is [{ Length: <= LanguageOptions.LongestText }];

    /// <summary>A text that changes whenever one of the files does.</summary>
    public string Version => Describe(Files);

    /// <summary>Lists the texts of a path, or else the files of its table. Collective.</summary>
    /// <param name="path">A file, folder, pattern or URL.</param>
    /// <param name="isText">Says by its name whether a single file is a text.</param>
    /// <param name="group">The ranks.</param>
    /// <param name="rules">The rules of the run; null for the latest.</param>
    /// <exception cref="FileNotFoundException">The path matches no such file.</exception>
    public static CorpusFiles Find(string path, Func<string, bool> isText, ReadingGroup group, DataRuleSet? rules = null)
    {
        bool unpacks = (rules ?? DataRuleSet.Latest).UnpacksCorpora;
        CorpusFiles files = group.Together<CorpusFiles>(() => new CorpusListing(path, unpacks).HoldsTexts(isText)
            ? new(path, isText: true, notices => new CorpusListing(path, unpacks).ListTexts(notices))
            : new(path, isText: false, notices => LocalFiles.Find(path, notices, mixesCodecs: unpacks)));
        group.CheckSame(path, files.IsText ? "texts" : "a table");
        return files;
    }

    /// <exception cref="FileNotFoundException">The path matches no table file.</exception>
    public static CorpusFiles OfTable(string path) => new(path, isText: false, notices => LocalFiles.Find(path, notices));

    /// <summary>Returns whether a file is one of the texts of a folder.</summary>
    public static bool HasTextExtension(string name) => FileFormats.ExtensionOf(name) is ".txt" or ".text" or ".md" or ".rst";

    /// <summary>Returns whether a name belongs to a table's file, and hardly to a text.</summary>
    public static bool HasTableExtension(string name) =>
        FileFormats.Likelihood(name) == 2 || FileFormats.ExtensionOf(name) == ".json";

    /// <summary>Returns whether this table's file may also be learned as a text, with its markup.</summary>
    public bool CouldBeText(CorpusOptions options) => IsPlainFile && IsShortFile && Bytes <= options.MaxSmallBytes
        && FileFormats.ExtensionOf(Name) is ".csv" or ".tsv" or ".json" or ".jsonl" or ".ndjson";

    /// <summary>Returns the same files, to be read as plain text.</summary>
    public CorpusFiles AsText() => new(Name, isText: true, list);

    /// <summary>Returns some of these files under a name.</summary>
    public CorpusFiles Keep(DataFile[] kept, string name)
    {
        if (kept.Length == Files.Length) return this;
        HashSet<string> others = [.. Files.Except(kept).Select(static file => file.Name)];
        return new(name, IsText, notices => list(notices).Where(file => !others.Contains(file.Name)));
    }

    /// <summary>Returns a note if options for tables are given, but neither these files nor the test data are one.</summary>
    public Notice[] NoteUnusedOptions(IEnumerable<string> given, CorpusFiles? test)
    {
        string[] unused = [.. given.Intersect([.. TableOptions.Flags, "--skip-bad-rows"]).Except(["--encoding"])];
        if (unused is [] || !IsText || test is { IsText: false }) return [];
        string effect = Plural.Choose(unused.Length, "has no effect", "have no effect");
        return [new(NoticeCode.UnusedOption, $"{Name} is plain text, so {string.Join(", ", unused)} {effect}")];
    }

    /// <summary>Reads this rank's share of these files as a table. Collective.</summary>
    /// <param name="reading">The settings for reading it.</param>
    /// <param name="isNeeded">Says whether a column of some name would be used.</param>
    /// <param name="undo">Discards the results of a pass that will be repeated.</param>
    /// <param name="options">Has the ranks.</param>
    /// <param name="read">Reads the rows. Collective.</param>
    public T ReadTable<T>(
        TableOptions reading, Func<string, bool> isNeeded, Action undo, CorpusOptions options, Func<SinglePass, T> read)
    {
        var whole = Table.FromFiles(Name, Files, reading with { DefersOpening = true, Progress = reading.Progress ?? options.Progress });
        return Bytes > options.MaxSmallBytes
            ? SinglePass.ReadUnsurveyed(whole, options.Group, isNeeded, read, undo)
            : SinglePass.Read(whole, options.Group, read);
    }

    /// <summary>Lists the files again, and returns whether they are still the same.</summary>
    public bool IsUnchanged() => Describe(list([])) == Version;

    private static DataFile DescribeBible()
    {
        using Stream packed = Open();
        return new("the Bible", packed.Length, Open) { Version = "bundled" };

        static Stream Open() => typeof(CorpusFiles).Assembly.GetManifestResourceStream("kjv.txt.gz")!;
    }

    private static string Describe(IEnumerable<DataFile> files) =>
        string.Join('\n', files.Select(static file => $"{file.Name} {file.Length} {file.Version} {file.Lake?.Deleted?.Id}"));
}
