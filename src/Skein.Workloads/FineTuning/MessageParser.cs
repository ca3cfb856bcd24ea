using Skein.Preprocessing.Csv;
using Skein.Workloads.FineTuning.Jinja;
using Mapping = System.Collections.Generic.Dictionary<string, object?>;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Reads messages in the shapes of transformers, OpenAI, ShareGPT and Gemini. A bad message is a <see cref="FormatException"/>.
/// </summary>
/// <remarks>
/// In Parquet and Arrow, a null field of a message or tool counts as absent.
/// An answer or a row is not learned if its <c>weight</c> is 0, if <c>train</c>, <c>training</c>, <c>loss</c> or <c>label</c> is false, or
/// if <c>masked</c> is true.
/// </remarks>
internal static class MessageParser
{
    private static readonly string[] RoleKeys = ["role", "from", "speaker"], ContentKeys = ["content", "value", "text", "parts"];
    private static readonly string[] CallKeys = ["tool_calls", "function_call"];

    /// <summary>The fields by which OpenAI, Axolotl, torchtune, TRL and ms-swift mark an answer, and the values that exclude it.</summary>
    public static IReadOnlyList<(string Name, bool Unwanted)> Marks { get; } =
        [("weight", false), ("train", false), ("training", false), ("masked", true), ("label", false), ("loss", false)];

    /// <summary>Returns whether a cell holds messages, as opposed to ordinary text or other JSON.</summary>
    public static bool HoldsMessages(string cell)
    {
        return RoleKeys.Any(cell.Contains) && ListOf(JinjaJson.Parse(cell)) is { } items && items.Exists(IsMessage);

        static bool IsMessage(object? item) => item is Mapping fields && RoleOf(ValueOf(fields, RoleKeys)) is not null
            && ContentKeys.Concat(CallKeys).Any(fields.ContainsKey);
    }

    /// <summary>Returns the messages of a cell that must hold some.</summary>
    public static Turn[] Parse(string cell, string column) => ListOf(JinjaJson.Parse(cell)) switch
    {
        { } texts when texts.TrueForAll(static item => item is string) => Alternating(texts),
        { } items when items.TrueForAll(static item => item is Mapping) => [.. items.Select(ParseMessage)],
        // The history of LLaMA-Factory: pairs of a question and its answer.
        { } pairs when pairs.TrueForAll(static item => item is List<object?> and [string, string]) =>
            Alternating(pairs.SelectMany(JinjaValues.Items)),
        _ => throw new FormatException($"'{column}' is not a list of messages such as [{{\"role\": \"user\", \"content\": \"Hi\"}}]"),
    };

    private static Turn[] Alternating(IEnumerable<object?> texts) =>
        [.. texts.Select(static (text, at) => new Turn(at % 2 == 0 ? Turn.User : Turn.Assistant, (string?)text))];

    private static List<object?>? ListOf(object? value) =>
        value is Mapping one ? one.GetValueOrDefault("messages") as List<object?> ?? [one] : value as List<object?>;

    private static object? ValueOf(Mapping fields, string[] keys) =>
        keys.Select(key => fields.GetValueOrDefault(key)).FirstOrDefault(static value => value is not null);

    private static string? RoleOf(object? name) => (name as string)?.ToUpperInvariant() switch
    {
        "SYSTEM" or "DEVELOPER" => Turn.System,
        "USER" or "HUMAN" or "PROMPTER" => Turn.User,
        "ASSISTANT" or "GPT" or "CHATGPT" or "MODEL" or "BOT" or "AI" or "FUNCTION_CALL" => Turn.Assistant,
        "TOOL" or "FUNCTION" or "IPYTHON" or "OBSERVATION" or "FUNCTION_RESPONSE" => Turn.Tool,
        _ => null,
    };

    private static Turn ParseMessage(object? item, int index)
    {
        string which = $"message {index + 1}";
        // Parquet gives every message the fields of all, as nulls.
        Mapping fields = (item as Mapping ?? []).Where(static field => field.Value is not null).ToDictionary();
        string name = Take(RoleKeys) as string ?? throw new FormatException($"{which} has no string 'role'");
        // Many templates drop a message of an unknown role without an error.
        string role = RoleOf(name)
            ?? throw new FormatException($"{which} has the role {CellText.Quote(name)}, not system, user, assistant or tool");
        object? content = Take(ContentKeys), calls = Take(CallKeys);
        if (name == "function_call") (content, calls) = (null, content);
        ToolCall[] parsed = JinjaValues.IsTrue(calls) ? ParseCalls(calls, which) : [];
        if (parsed.Length > 0 && role != Turn.Assistant) throw new FormatException($"{which} has tool calls, but is not the assistant's");
        if (ValueOf(fields, ["reasoning", "thinking"]) is string thought) fields.TryAdd(Turn.Reasoning, thought);
        string? text = content switch
        {
            string whole => whole,
            null when parsed.Length > 0 => null,
            List<object?> parts when role != Turn.Tool || parts.TrueForAll(static part => TextOf(part) is not null) =>
                string.Concat(parts.Select(part => TextOf(part) ?? throw new FormatException(
                    $"{which} has a part that is not text: {CellText.Quote(JinjaJson.Default.Write(part))}"))),
            not null when role == Turn.Tool => JinjaJson.Default.Write(content),
            _ => throw new FormatException($"{which} has no string 'content'"),
        };
        return new(role, text) { IsLearned = IsWanted(fields, role, which), Calls = parsed, Fields = fields };

        object? Take(string[] keys) =>
            Array.Find(keys, fields.ContainsKey) is { } key && fields.Remove(key, out object? value) ? value : null;
    }

    private static string? TextOf(object? part) => part is Mapping fields
        && fields.GetValueOrDefault("type") is null or "text" or "input_text" or "output_text"
        ? ValueOf(fields, ContentKeys) as string
        : part as string;

    // Removes the marks that it follows. One that asks to learn another role's message stays, and is reported as unused.
    private static bool IsWanted(Mapping fields, string role, string which)
    {
        if (fields.Keys.FirstOrDefault(static key => key is "train_detail" or "train_details" or "training_detail") is { } ranges)
        {
            throw new FormatException($"{which} has '{ranges}', but only whole answers can be left out of the loss");
        }

        bool isWanted = role == Turn.Assistant;
        foreach ((string name, bool unwanted) in Marks)
        {
            bool? value = fields.GetValueOrDefault(name) switch
            {
                true or 1L or 1.0 => true,
                false or 0L or 0.0 => false,
                null => null,
                _ when name == "label" || role != Turn.Assistant => null,
                var other => throw new FormatException($"{which} has '{name}' {JinjaJson.Default.Write(other)}, not true, false, 0 or 1"),
            };
            if (value == unwanted) isWanted = false;
            if (value == unwanted || (value is not null && role == Turn.Assistant)) fields.Remove(name);
        }

        return isWanted;
    }

    private static ToolCall[] ParseCalls(object? calls, string which)
    {
        if (calls is string json) calls = JinjaJson.Parse(json);
        return [.. (calls as List<object?> ?? [calls]).Select(ParseCall)];

        ToolCall ParseCall(object? item) => item is Mapping call
            && (call.GetValueOrDefault("function") as Mapping ?? call) is var function && function.GetValueOrDefault("name") is string name
                ? new(name, ValueOf(function, ["arguments", "parameters", "args"]) ?? new Mapping(), call.GetValueOrDefault("id"))
                : throw new FormatException($"{which} has 'tool_calls' without a function's name");
    }
}
