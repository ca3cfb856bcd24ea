using Skein.Data;
using Skein.Data.Tables.Shares;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads.Language.Corpus;

/// <summary>Reads the rows of a table as the documents of one plain text.</summary>
internal static class DocumentTable
{
    public const string Column = "text";

    /// <summary>Returns the error for a table without that column, whose file could also be read as a text.</summary>
    public static InvalidDataException RefuseMarkup(string problem) =>
        new($"{problem}: name the column to learn '{Column}', or end the file's name with .txt to learn it with its markup");

    public static bool IsColumn(string name) => NameLookup.Simplify(name) == NameLookup.Simplify(Column);

    /// <summary>Returns whether a table has a column of documents. Collective.</summary>
    public static bool HasColumn(CorpusFiles files, TableOptions reading, ReadingGroup group) => group.Run(
        () => group.Rank == 0 && Table.FromFiles(files.Name, files.Files, reading with { DefersOpening = true }).HasColumn(Column))[0];

    /// <summary>Writes the tokens of this rank's documents, and returns the notices of all ranks. Collective.</summary>
    /// <param name="pass">This rank's rows.</param>
    /// <param name="writer">Receives the tokens.</param>
    /// <param name="encoding">Tokenizes a whole document with its end.</param>
    /// <param name="options">Has the ranks and the threads.</param>
    public static Notice[] Tokenize(SinglePass pass, CorpusWriter writer, TextEncoding encoding, CorpusOptions options)
    {
        var segmenter = new TextSegmenter(writer, encoding, options);
        Table table = pass.Table;
        string column = table.GetColumn(Column);
        long skipped = 0;
        long empty = 0;
        options.Group.Together(() =>
        {
            foreach (TableBatch batch in table.Read(new ColumnSpec(column, ColumnKind.Text)))
            {
                string[] documents = [.. batch[0].Texts.ToArray().OfType<string>()];
                skipped += batch.SkippedRows;
                empty += batch.RowCount - documents.Length;
                segmenter.SetFile(batch.File);
                foreach (string document in documents) segmenter.Add(document, PiecePlace.StartOfDocument);
            }

            segmenter.EndSegment();
        });

        List<Notice> notices = [.. table.GatherFindings()];
        skipped = options.Group.Total(skipped);
        empty = options.Group.Total(empty);
        int columns = table.ColumnNames.Count + pass.GatherLateKeys().Length;
        if (skipped > 0) notices.Add(NoticeCode.BadRows, $"skipped {Plural.Count(skipped, "bad row")} of {table.Name}");
        if (empty > 0) notices.Add(NoticeCode.UnusedRows, $"left out {Plural.Count(empty, "row")} of {table.Name} without a '{column}'");
        if (columns > 1) notices.Add(NoticeCode.UnusedColumn, $"the model reads only the column '{column}' of {table.Name}");
        return [.. notices];
    }
}
