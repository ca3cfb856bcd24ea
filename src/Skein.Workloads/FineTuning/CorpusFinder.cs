using Skein.Data;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Language.Splitting;

namespace Skein.Workloads.FineTuning;

/// <summary>Finds the files of a language model's data, and decides whether they are texts or tables. Every call is collective.</summary>
internal sealed class CorpusFinder(LanguageData data, FineTuningOptions options)
{
    private ReadingGroup Group => options.Corpus.Group;

    /// <summary>Returns the files of each split, and adds any notices to the request.</summary>
    public CorpusSources ChooseSources(SplitRequest request)
    {
        CorpusFiles files = Find(data.Path, request.Notices);
        if (data.TestData == data.Path) return new(files, Validation: null, files);
        CorpusFiles? testFiles = data.TestData is { } path ? Find(path, request.Notices) : null;
        bool keepsTestFiles = testFiles is not null && !files.IsText && !options.Rules.StreamsCorpora;
        return keepsTestFiles ? new(files, Validation: null, testFiles) : CorpusSources.Choose(files, testFiles, request);
    }

    /// <summary>Returns whether these files are a table whose documents become one text.</summary>
    public bool JoinsRows(CorpusFiles files) =>
        data is { JoinsDocuments: true, GroupColumn: null, IsPacked: false } && !files.IsText && HasDocuments(files);

    private CorpusFiles Find(string path, List<Notice> notices)
    {
        if (data.JoinsDocuments) return FindForPretraining(path);
        return data.TestData == data.Path ? FindForScoring(path, notices) : FindForFineTuning(path, notices);
    }

    // Pretraining takes a text of any name, such as wiki.test.raw, so scoring does too.
    private CorpusFiles FindForScoring(string path, List<Notice> notices)
    {
        CorpusFiles files = FindForFineTuning(path, notices);
        if (files.IsText || !files.IsPlainFile || CorpusFiles.HasTableExtension(path)) return files;
        if (StartsWithExamples(path)) return files;
        return FindForPretraining(path);
    }

    // It accepts every file that a built-in model does.
    private CorpusFiles FindForPretraining(string path)
    {
        CorpusFiles files = CorpusFiles.Find(path, static name => !CorpusFiles.HasTableExtension(name), Group, options.Rules);
        if (files.IsText || !files.CouldBeText(options.Corpus)) return files;
        if (HasDocuments(files) || StartsWithExamples(path)) return files;
        return options.ChecksExamples ? throw DocumentTable.RefuseMarkup($"{path} has no column '{DocumentTable.Column}'") : files.AsText();
    }

    // A folder may hold CSV files that end in .txt.
    private CorpusFiles FindForFineTuning(string path, List<Notice> notices)
    {
        CorpusFiles files = CorpusFiles.Find(path, IsNameOfText, Group, options.Rules);
        if (!files.IsText || files.IsPlainFile) return files;
        if (!StartsWithExamples(path)) return files;
        if (!options.Rules.StreamsCorpora) return Group.Together(() => CorpusFiles.OfTable(path));
        notices.Add(NoticeCode.UnusedContent,
            $"{path} starts with a table of examples, but is learned as plain text; rename its files to .csv or .jsonl");
        return files;

        static bool IsNameOfText(string name) => CorpusFiles.HasTextExtension(name) || FileFormats.ExtensionOf(name) == "";
    }

    private bool HasDocuments(CorpusFiles files) => DocumentTable.HasColumn(files, data.Table, Group);

    private bool StartsWithExamples(string path) => Group.Run(() => Group.Rank == 0 && TryOpenExamples(path))[0];

    private bool TryOpenExamples(string path)
    {
        try
        {
            DataFile[] first = [.. CorpusFiles.OfTable(path).Files.Where(static file => file.Length > 0).Take(1)];
            ExampleReader.Open(Table.FromFiles(path, first, data.Table), hasTemplate: false, prefersTemplate: false);
            return true;
        }
        catch (Exception error) when (error is InvalidDataException or FileNotFoundException)
        {
            return false;
        }
    }
}
