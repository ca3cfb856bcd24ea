using System.Text.Json;
using Skein.Data;
using Skein.Data.Csv;

namespace Skein.Workloads.FineTuning;

/// <summary>A row of training data for a language model.</summary>
internal abstract record Example;

/// <summary>A text that is learned as a whole.</summary>
internal sealed record DocumentExample(string Text) : Example;

/// <summary>A completion that is learned, directly after a prompt that is not.</summary>
internal sealed record CompletionExample(string Prompt, string Completion) : Example;

/// <summary>A conversation, whose answers from message <paramref name="First"/> on are learned.</summary>
internal sealed record ChatExample(ChatMessage[] Messages, int First) : Example;

/// <summary>Recognizes the columns of a table of conversations, prompts and completions, or documents, and parses its rows.</summary>
internal sealed class ExampleReader
{
    public const string Chat = "chat", Completions = "completions", Documents = "documents";

    private const string Tools = "tools";

    private static readonly (string Format, string[] Columns)[] Layouts =
    [
        (Chat, ["messages"]), (Chat, ["conversations"]), (Completions, ["prompt", "completion"]), (Completions, ["prompt", "response"]),
        (Completions, ["question", "answer"]), (Documents, ["text"]),
    ];

    private readonly Table table;
    private readonly string[] names;

    /// <exception cref="InvalidDataException">The table has none of the known sets of columns.</exception>
    public ExampleReader(Table table)
    {
        this.table = table;
        (Format, names) = Array.Find(Layouts, layout => layout.Columns.All(name => table.FindColumn(name) is not null));
        if (names is not null) return;
        throw new InvalidDataException(
            $"a language model learns from the column 'messages', from 'prompt' and 'completion', or from 'text', but {table.Name} has "
            + $"{NameLookup.List(table.ColumnNames)}: rename them, or pass plain text as one .txt file");
    }

    /// <summary>One of the constants. Prompts and completions may also be lists of messages.</summary>
    public string Format { get; }

    /// <summary>The number of bad rows that were skipped so far.</summary>
    public long Skipped { get; private set; }

    /// <summary>Parses and converts every row. Either may reject a row with a <see cref="FormatException"/>.</summary>
    /// <exception cref="InvalidDataException">A row is bad, and bad rows are not to be skipped; the message names its line.</exception>
    public List<T> Read<T>(Func<Example, T> convert)
    {
        List<T> converted = [];
        string[] tools = table.FindColumn(Tools) is null ? [] : [Tools];
        foreach (TableBatch batch in table.Read([.. names.Concat(tools).Select(static name => new ColumnSpec(name, ColumnKind.Text))]))
        {
            Skipped += batch.SkippedRows;
            for (int row = 0; row < batch.RowCount; row++)
            {
                try
                {
                    converted.Add(convert(Parse(batch, row)));
                }
                catch (FormatException error)
                {
                    Skipped += table.Options.SkipBadRows ? 1 : throw new InvalidDataException(
                        $"{batch.Locate(row)}: {error.Message.TrimEnd('.')}; correct it, or pass --skip-bad-rows to leave such rows out");
                }
            }
        }

        return converted;
    }

    private static bool IsConversation(string text) => text.AsSpan().TrimStart() is ['[', .. var rest] && rest.TrimStart() is ['{', ..]
        && text.Contains("\"role\"", StringComparison.Ordinal);

    private static ChatMessage[] ParseMessages(string json, string column)
    {
        try
        {
            using JsonDocument document = JsonDocument.Parse(json);
            return [.. document.RootElement.EnumerateArray().Select(static (message, index) => ParseMessage(message, index + 1))];
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException)
        {
            throw new FormatException($"'{column}' is not a list of messages such as [{{\"role\": \"user\", \"content\": \"Hi\"}}]", error);
        }
    }

    // ShareGPT's names are 'from' and 'value'.
    private static ChatMessage ParseMessage(JsonElement message, int number)
    {
        foreach (string field in (string[])["tool_calls", "function_call", "reasoning_content"])
        {
            if (!message.TryGetProperty(field, out JsonElement value) || value.GetRawText() is "null" or "[]" or "\"\"") continue;
            throw new FormatException($"message {number} has '{field}', which is not supported");
        }

        if (message.TryGetProperty("weight", out JsonElement weight) && weight.GetRawText() is not ("1" or "1.0" or "null"))
        {
            throw new FormatException($"message {number} has a 'weight' other than 1, which is not supported");
        }

        string role = Text("role", "from") switch { "human" => ChatTemplate.User, "gpt" => ChatTemplate.Assistant, var other => other };
        // Many templates drop a message of an unknown role without an error.
        return role is "system" or ChatTemplate.User or ChatTemplate.Assistant or "tool"
            ? new(role, Text("content", "value"))
            : throw new FormatException($"message {number} has the role {CellText.Quote(role)}, not system, user, assistant or tool");

        string Text(string name, string other) =>
            (message.TryGetProperty(name, out JsonElement value) || message.TryGetProperty(other, out value))
            && value.ValueKind == JsonValueKind.String
                ? value.GetString()!
                : throw new FormatException($"message {number} has no string '{name}'");
    }

    private Example Parse(TableBatch batch, int row)
    {
        string[] cells =
            [.. names.Select((name, at) => batch[at].Texts[row] ?? throw new FormatException($"'{name}' is missing or empty"))];
        if (batch.Columns.Count > names.Length && batch.Columns[^1].Texts[row] is not (null or "[]"))
        {
            throw new FormatException($"it has '{Tools}', which are not supported");
        }

        if (Format == Documents) return new DocumentExample(cells[0]);
        if (Format == Chat) return new ChatExample(ParseMessages(cells[0], names[0]), First: 0);
        if (!IsConversation(cells[0])) return new CompletionExample(cells[0], cells[1]);
        ChatMessage[] prompt = ParseMessages(cells[0], names[0]);
        ChatMessage[] answer = IsConversation(cells[1]) ? ParseMessages(cells[1], names[1]) : [new(ChatTemplate.Assistant, cells[1])];
        return new ChatExample([.. prompt, .. answer], prompt.Length);
    }
}
