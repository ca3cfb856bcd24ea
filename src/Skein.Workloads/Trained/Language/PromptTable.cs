using Skein.Data;
using Skein.Data.Tables;
using Skein.Preprocessing.Csv;
using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Answers;

namespace Skein.Workloads.Trained.Language;

/// <summary>A row of a <see cref="PromptTable"/>.</summary>
/// <param name="Tokens">The prompt; null if it cannot be answered.</param>
/// <param name="Reference">The row's own answer, if the rows are scored.</param>
/// <param name="Copied">The cells of <see cref="PromptTable.Copied"/>.</param>
/// <param name="Places">The places of the rows of its batch.</param>
/// <param name="Index">Its index in that batch.</param>
internal sealed record PromptRow(IReadOnlyList<int>? Tokens, string? Reference, string?[] Copied, RowPlaces Places, int Index)
{
    /// <summary>The number of rows before it.</summary>
    public long Position { get; init; }
}

/// <summary>One pass over a table of prompts, or over a rank's share of it, and what the user should know about them.</summary>
internal sealed class PromptTable
{
    private readonly LanguageModelFolder folder;
    private readonly PromptEncoder format;
    private readonly Table table;
    private readonly ExampleReader reader;
    private readonly PredictionOptions options;
    private readonly bool isScored;
    private readonly string[] columns;
    private readonly ExampleFindings findings = new();
    private long earlierRows;
    private long skipped;

    private PromptTable(
        LanguageModelFolder folder, PromptEncoder format, Table table, ExampleReader reader, PredictionOptions options, bool isScored,
        ColumnSpec[] copied)
    {
        this.folder = folder;
        this.format = format;
        this.table = table;
        this.reader = reader;
        this.options = options;
        this.isScored = isScored;
        CopiedSpecs = copied;
        Copied = Array.ConvertAll(copied, static column => column.Name);
        columns = [.. reader.Columns.Union(Copied)];
    }

    public IReadOnlyList<string> Files => table.Files;

    /// <summary>The columns to copy to the output, as the table spells them.</summary>
    public string[] Copied { get; }

    /// <summary>The same columns with their types.</summary>
    public ColumnSpec[] CopiedSpecs { get; }

    /// <summary>Whether the rows are texts to continue, which have no natural end.</summary>
    public bool HoldsDocuments => reader.Format == ExampleReader.Documents;

    /// <summary>The tags around the reasoning that precedes an answer; null if there is none to separate.</summary>
    public ReasoningTags? Reasoning => HoldsDocuments ? null : format.Reasoning;

    /// <summary>Opens this rank's share, and recognizes its columns. Collective.</summary>
    /// <param name="folder">The model.</param>
    /// <param name="data">A file, a folder or a pattern.</param>
    /// <param name="options">The caller's options.</param>
    /// <param name="isScored">Whether only rows with an answer are wanted. Otherwise every row is read.</param>
    /// <exception cref="InvalidDataException">The table lacks a column that is needed.</exception>
    public static PromptTable Open(LanguageModelFolder folder, string data, PredictionOptions options, bool isScored)
    {
        var format = new PromptEncoder(folder, options.ChatTemplateFile);
        Table table = options.OpenShare(data, options.Table with { KeepsEmptyRows = !isScored });
        ExampleReader reader = format.OpenReader(table);
        if (isScored && reader.LacksAnswers) throw LacksAnswers(table.Name);
        ColumnSpec[] copied = KeyTypes.ToCopy(table, options);
        return new(folder, format, table, reader, options, isScored, copied);
    }

    public static InvalidDataException LacksAnswers(string data) => new(
        $"{data} has no answers to compare with: add the column 'completion' or 'output', or end each conversation with the assistant");

    /// <summary>Makes the rows' positions count from the start of the whole table, which costs several ranks a pass. Collective.</summary>
    public void CountEarlierRows()
    {
        ReadingGroup group = table.Group;
        if (group.Size == 1) return;
        long rows = group.Together(() => ReadBatches().Sum(static batch => (long)batch.RowCount));
        earlierRows = group.Starts(rows)[group.Rank];
    }

    /// <summary>Reads the rows in order.</summary>
    /// <exception cref="InvalidDataException">A row is bad, and bad rows are not to be skipped; the message names its line.</exception>
    public IEnumerable<PromptRow> Read()
    {
        long position = earlierRows;
        foreach (TableBatch batch in ReadBatches())
        {
            skipped += batch.SkippedRows;
            for (int row = 0; row < batch.RowCount; row++, position++)
            {
                if (TryRead(batch, row) is { } read) yield return read with { Position = position };
            }
        }
    }

    /// <summary>Counts a finding about a row that was read earlier.</summary>
    public void Note(PromptRow row, NoticeCode code, string text)
    {
        findings.StartExample(row.Places, row.Index);
        findings.Add(code, text);
    }

    /// <summary>Raises the notices about the rows of all ranks, after the last row. Collective.</summary>
    public void Conclude()
    {
        ReadingGroup group = table.Group;
        foreach (Notice notice in table.GatherFindings()) options.Notify(notice);
        foreach (Notice notice in findings.Gather(group, firstFile: null, earlierLines: 0)) options.Notify(notice);

        long bad = group.Total(skipped);
        if (bad > 0) options.Notify(NoticeCode.BadRows, $"skipped {Plural.Count(bad, "bad row")} of {table.Name}");

        string[][] ofRanks = group.AllGather(reader.Unused);
        string[] unused = [.. ofRanks.Aggregate(table.ColumnNames.Except(Copied), static (all, own) => all.Intersect(own))];
        if (unused.Length > 0)
        {
            options.Notify(NoticeCode.UnusedColumn, $"the prompts of {table.Name} do not include {NameLookup.List(unused)}");
        }

        bool usedTemplate = group.Concat(format.UsedTemplate).Contains(true);
        if (options.ChatTemplateFile is not null && !usedTemplate)
        {
            options.Notify(NoticeCode.UnmatchedOption, $"{table.Name} has no conversations for --chat-template to format");
        }
    }

    private IEnumerable<TableBatch> ReadBatches() =>
        table.Read([.. columns.Select(name => Array.Find(CopiedSpecs, spec => spec.Name == name) ?? new(name, ColumnKind.Text))]);

    // Returns null for a row that is left out.
    private PromptRow? TryRead(TableBatch batch, int row)
    {
        findings.StartExample(batch.Places, row);
        try
        {
            (Example? prompt, string? reference) = reader.ParsePrompt(Cell, isScored);
            if (isScored && reference is null)
            {
                findings.Add(NoticeCode.UnusedRows, "the row does not end with a text that training would learn, so no answer is scored");
                return null;
            }

            if (reference is not null && Reasoning is not null) reference = Reasoning.RemoveFrom(reference);
            return new(Tokenize(prompt), reference, Array.ConvertAll(Copied, Cell), batch.Places, row);
        }
        catch (FormatException error)
        {
            string remedy = isScored ? "correct it, or pass --skip-bad-rows to leave such rows out" : "correct it";
            if (!table.Options.SkipBadRows) throw new InvalidDataException($"{batch.Locate(row)}: {error.Message.TrimEnd('.')}; {remedy}");
            skipped++;
            return null;
        }

        string? Cell(string column) => batch[Array.IndexOf(columns, column)].Texts[row];
    }

    // One prompt that cannot be answered must not cost the hours that the others have taken, so it gets a warning instead of an error.
    private IReadOnlyList<int>? Tokenize(Example? prompt)
    {
        string consequence = isScored ? "so its answer counts as empty" : "so it gets no prediction";
        IReadOnlyList<int> tokens = prompt is null ? [] : format.Encode(prompt);
        if (tokens.Count == 0)
        {
            findings.Add(NoticeCode.UnansweredPrompts, $"the prompt is empty, {consequence}");
            return null;
        }

        if (tokens.Count <= folder.Context) return tokens;
        string problem = $"the prompt is longer than the model's context of {folder.Context:N0} tokens";
        if (folder.Exceeds(tokens))
        {
            findings.Add(NoticeCode.UnansweredPrompts, $"{problem}, {consequence}; shorten it");
            return null;
        }

        findings.Add(NoticeCode.Truncated, $"{problem}, so the model sees only its end");
        return tokens;
    }
}
