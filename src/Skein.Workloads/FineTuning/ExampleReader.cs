using Skein.Data;
using Skein.Preprocessing.Csv;
using Skein.Workloads.FineTuning.Jinja;

namespace Skein.Workloads.FineTuning;

/// <summary>Recognizes the columns of a table of conversations, prompts and completions, or documents, and parses its rows.</summary>
/// <remarks>
/// A completion may also be named <c>response</c>. A prompt and a completion may be lists of messages, and the completion's assistant
/// messages are then learned. The end-of-sequence token follows each completion and document, and is learned too.
/// </remarks>
internal sealed partial class ExampleReader
{
    public const string Chat = "chat", Completions = "completions", Instructions = "instructions", Documents = "documents";

    public const string TemplateArguments = "chat_template_kwargs";

    private const string Text = "text", History = "history";

    private static readonly string[] Systems = ["system", "system_prompt"], Contexts = ["input", "context"];
    private static readonly string[] Tools = ["tools", "functions"];

    private static readonly string[] OptionalColumns =
        [.. Systems, .. Contexts, .. Tools, Documents, History, TemplateArguments, .. MessageParser.Marks.Select(static mark => mark.Name)];

    private static readonly (string Format, string[] Columns)[] Layouts =
    [
        (Chat, ["messages"]), (Chat, ["conversations"]), (Completions, ["prompt", "completion"]), (Completions, ["prompt", "response"]),
        (Completions, ["question", "answer"]),
        .. from question in (string[])["instruction", "prompt", "question", "query", "problem", "input"]
           from answer in (string[])["output", "response", "completion", "answer", "chosen", "solution"]
           select (Instructions, new[] { question, answer }),
    ];

    private readonly Table table;
    private readonly string[] names;
    private readonly bool hasTemplate;
    private readonly HashSet<string> used = [];

    private ExampleReader(Table table, bool hasTemplate, string format, string[] names)
    {
        this.table = table;
        this.hasTemplate = hasTemplate;
        this.names = names;
        Format = format;
    }

    /// <summary>One of the constants. The rows of any format may turn out to hold messages.</summary>
    public string Format { get; }

    /// <summary>The number of bad rows that were skipped so far.</summary>
    public long Skipped { get; private set; }

    /// <summary>The columns that name an example's group, between commas; or null. The table may lack them.</summary>
    public string? GroupColumn { get; set; }

    /// <summary>A text that changes with everything in the table's columns that decides how cells are parsed.</summary>
    public string Layout => $"{Format} {hasTemplate} {string.Join(',', names)}\n"
        + string.Join('\n', table.ColumnNames.Select(column => $"{column} {table.IsNested(column)}"));

    /// <summary>The columns of which no row has been used so far.</summary>
    public string[] Unused => [.. table.ColumnNames.Except(used)];

    /// <summary>Returns whether a column of this name can decide the format, or be part of an example.</summary>
    public static bool IsKnown(string name) => Layouts.SelectMany(static layout => layout.Columns).Concat(OptionalColumns).Append(Text)
        .Any(known => NameLookup.Simplify(known) == NameLookup.Simplify(name));

    /// <summary>Recognizes the columns. Collective.</summary>
    /// <param name="table">This rank's rows.</param>
    /// <param name="hasTemplate">Whether instructions can become conversations.</param>
    /// <param name="prefersTemplate">Whether prompts and completions do so too.</param>
    /// <exception cref="InvalidDataException">The table has none of the known sets of columns.</exception>
    public static ExampleReader Open(Table table, bool hasTemplate, bool prefersTemplate)
    {
        (string format, string[]? names) = Array.Find(Layouts, layout => layout.Columns.All(name => table.FindColumn(name) is not null));
        if (names is not null) return new(table, hasTemplate, format == Completions && prefersTemplate ? Instructions : format, names);

        // The first rank that has a row decides.
        string[]? withMessages = table.Group.Run(() => FindMessages(table)).FirstOrDefault(static columns => columns is not null);
        if (withMessages is [var column, ..]) return new(table, hasTemplate, Chat, [column]);
        if (table.FindColumn(Text) is not null) return OpenDocuments(table, hasTemplate);
        throw new InvalidDataException(
            "a language model learns from the column 'messages', from 'prompt' and 'completion', from 'instruction' and 'output', or "
            + $"from 'text', but {table.Name} has {NameLookup.List(table.ColumnNames)}: rename them, or pass a .txt file");
    }

    /// <summary>Reads the column of documents, whatever other columns the table has.</summary>
    public static ExampleReader OpenDocuments(Table table, bool hasTemplate) => new(table, hasTemplate, Documents, [Text]);

    /// <summary>Returns a reader of the same columns that has skipped and used nothing yet.</summary>
    public ExampleReader Restart() => new(table, hasTemplate, Format, names);

    /// <summary>Reads the rows without parsing their cells.</summary>
    public IEnumerable<ExampleRow> ReadRows()
    {
        bool hasGroups = table.ColumnsIn(GroupColumn).All(name => table.FindColumn(name) is not null);
        string[] groupColumns = hasGroups ? table.GetColumns(GroupColumn) : [];
        used.UnionWith(groupColumns);
        string[] parsed = Columns;
        string[] columns = [.. parsed.Union(groupColumns)];
        foreach (TableBatch batch in table.Read([.. columns.Select(static name => new ColumnSpec(name, ColumnKind.Text))]))
        {
            Skipped += batch.SkippedRows;
            Column[] groups = Array.ConvertAll(groupColumns, name => batch[Array.IndexOf(columns, name)]);
            for (int row = 0; row < batch.RowCount; row++)
            {
                var cells = new string?[parsed.Length];
                for (int column = 0; column < cells.Length; column++) cells[column] = batch[column].Texts[row];
                yield return new(cells, CellKeys.HashGroup(groups, row), batch.Places, row);
            }
        }
    }

    /// <summary>Parses rows, and passes them on. Either step may reject a row with a <see cref="FormatException"/>.</summary>
    /// <param name="rows">The rows of a segment.</param>
    /// <param name="take">Receives the examples in order, each with the hash of its group.</param>
    /// <param name="findings">Is told the index of each row, and which rows are unwanted.</param>
    /// <exception cref="InvalidDataException">A row is bad, and bad rows are not to be skipped; the message names its line.</exception>
    public void ParseRows(ExampleRow[] rows, Action<Example, ulong> take, ExampleFindings findings)
    {
        string[] columns = Columns;
        Dictionary<string, int> indices = names.Union(OptionalColumns).Where(name => table.FindColumn(name) is not null)
            .ToDictionary(static name => name, name => Array.IndexOf(columns, table.GetColumn(name)));
        foreach ((int index, ExampleRow row) in rows.Index())
        {
            findings.StartExample(index);
            try
            {
                if (ExcludedBy(Cell) is { } mark)
                {
                    findings.Add(NoticeCode.UnusedRows, $"'{mark}' marks the row as unwanted, so it is left out");
                }
                else if (Format == Documents && Use(Text) is null)
                {
                    findings.Add(NoticeCode.UnusedRows, $"'{Text}' is empty, so the row is left out");
                }
                else take(Parse(Use), row.Group);
            }
            catch (FormatException error)
            {
                string place = row.Places.Describe(row.Index);
                Skipped += table.Options.SkipBadRows ? 1 : throw new InvalidDataException(
                    $"{place}: {error.Message.TrimEnd('.')}; correct it, or pass --skip-bad-rows to leave such rows out");
            }

            string? Cell(string name) => indices.TryGetValue(name, out int column) ? row.Cells[column] : null;

            string? Use(string name)
            {
                if (indices.TryGetValue(name, out int column)) used.Add(columns[column]);
                return Cell(name) is [_, ..] text ? WithoutPadding(name, text) : null;
            }
        }
    }

    private static string[] Present(IEnumerable<string> columns, Func<string, string?> cell) => [.. columns.Select(cell).OfType<string>()];

    // A conversation, with the columns that go with one.
    private static Conversation Completed(Turn[] turns, Func<string, string?> cell)
    {
        string system = string.Join("\n\n", Present(Systems, cell));
        if (system.Length > 0 && turns is [{ Role: Turn.System, Content: var own }, .. var rest])
        {
            (system, turns) = (own == system ? system : $"{system}\n\n{own}", rest);
        }

        Dictionary<string, object?> variables = cell(TemplateArguments) is not { } arguments ? []
            : JinjaJson.Parse(arguments) as Dictionary<string, object?> ?? throw new FormatException($"'{TemplateArguments}' is no object");
        foreach (string name in Tools.Append(Documents))
        {
            if (cell(name) is not { } text) continue;
            List<object?> items = JinjaJson.Parse(text) as List<object?> ?? throw new FormatException($"'{name}' is not a JSON list");
            // Data sets often store each tool as JSON text.
            items = items.ConvertAll(static item => item is string json ? JinjaJson.Parse(json) ?? json : item);
            if (items.Count > 0) variables[name == Documents ? name : Tools[0]] = items;
        }

        return new(system.Length > 0 ? [new(Turn.System, system), .. turns] : turns) { Variables = variables };
    }

    /// <summary>Returns the columns whose first cell holds messages, the likeliest first; null if there is no row.</summary>
    private static string[]? FindMessages(Table table)
    {
        ColumnSpec[] all = [.. table.ColumnNames.Select(static name => new ColumnSpec(name, ColumnKind.Text))];
        if (table.Read(all).FirstOrDefault(static batch => batch.RowCount > 0) is not { } first) return null;
        IEnumerable<string> found = table.ColumnNames.Where((_, at) => first[at].Texts[0] is { } cell && MessageParser.HoldsMessages(cell));
        return [.. found.OrderBy(static name => name == "rejected")];
    }

    private static object? WithoutNulls(object? value) => value switch
    {
        Dictionary<string, object?> fields => fields.Where(static field => field.Value is not null)
            .ToDictionary(static field => field.Key, static field => WithoutNulls(field.Value)),
        List<object?> items => items.ConvertAll(WithoutNulls),
        _ => value,
    };

    // A column of structs has one schema, so each tool and each call has the parameters of all the others, as nulls.
    private string WithoutPadding(string name, string cell) => table.IsNested(table.GetColumn(name))
        && (name is Documents or TemplateArguments || Tools.Contains(name) || MessageParser.HoldsMessages(cell))
            ? JinjaJson.Default.Write(WithoutNulls(JinjaJson.Parse(cell)))
            : cell;

    // Beside documents, and with numbers, a label is a class.
    private string? ExcludedBy(Func<string, string?> cell)
    {
        foreach ((string name, bool unwanted) in Format == Documents ? [] : MessageParser.Marks)
        {
            string? text = cell(name);
            if (name != "label") text = text switch { "0" or "0.0" => bool.FalseString, "1" or "1.0" => bool.TrueString, _ => text };
            if (!bool.TryParse(text, out bool value)) continue;
            used.Add(table.GetColumn(name));
            if (value == unwanted) return name;
        }

        return null;
    }

    private Example Parse(Func<string, string?> cell)
    {
        string[] cells = [.. names.Select(name => cell(name) ?? throw new FormatException($"'{name}' is missing or empty"))];
        if (Format == Chat) return Completed(MessageParser.Parse(cells[0], names[0]), cell);
        Turn[]? prompt = MessagesIn(0);
        if (Format == Documents) return prompt is null ? new DocumentExample(cells[0]) : Completed(prompt, cell);
        Turn[]? answer = MessagesIn(1);
        if (prompt is null && answer is null && Format == Completions) return new CompletionExample(cells[0], cells[1]);
        if (prompt is null && answer is null && !hasTemplate) return InAlpacaFormat(cells[0], cells[1], cell);

        // Preference data sets often repeat the prompt in the chosen conversation.
        if (answer is [{ Role: not Turn.Assistant }, ..] && answer.Any(turn => turn.Content == (prompt?[^1].Content ?? cells[0])))
        {
            return Completed(answer, cell);
        }

        Turn[] history = cell(History) is { } earlier ? MessageParser.Parse(earlier, History) : [];
        prompt ??= [new(Turn.User, string.Join("\n\n", [cells[0], .. Present(Contexts.Except(names), cell)]))];
        IEnumerable<Turn> given = history.Concat(prompt).Select(static turn => turn with { IsLearned = false });
        return Completed([.. given, .. answer ?? [new(Turn.Assistant, cells[1])]], cell);

        Turn[]? MessagesIn(int at) => MessageParser.HoldsMessages(cells[at]) ? MessageParser.Parse(cells[at], names[at]) : null;
    }

    private CompletionExample InAlpacaFormat(string instruction, string response, Func<string, string?> cell) => new(
        string.Join("\n\n", [
            .. Present(Systems, cell), $"### Instruction:\n{instruction}",
            .. Present(Contexts.Except(names), cell).Select(static input => $"### Input:\n{input}"), "### Response:\n"]),
        response);
}
