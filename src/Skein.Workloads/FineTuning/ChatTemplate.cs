using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Workloads.FineTuning.Jinja;

namespace Skein.Workloads.FineTuning;

/// <summary>One turn of a conversation.</summary>
/// <param name="Role"><c>system</c>, <c>user</c>, <c>assistant</c>, or another role that the template knows.</param>
/// <param name="Content">The text.</param>
public sealed record ChatMessage(string Role, string Content);

/// <summary>
/// The chat template of a Hugging Face folder. It renders the text of <c>apply_chat_template</c>, or refuses a template that uses Jinja
/// beyond conditions, loops, variables and common string operations. Tool calls are not supported. Immutable and thread-safe.
/// </summary>
public sealed class ChatTemplate
{
    internal const string Assistant = "assistant", User = "user";

    private const int LargestTemplate = 1 << 20, LargestConfiguration = 64 << 20;

    // Private-use characters, which templates leave alone.
    private const string Marker = "\uE000\uE001\uE000";

    private readonly JinjaTemplate template;
    private readonly string source;
    private readonly Dictionary<string, object?> specialTokens;

    private ChatTemplate(string text, string source, Dictionary<string, object?> specialTokens)
    {
        (this.source, this.specialTokens) = (source, specialTokens);
        template = Refusing(() => new JinjaTemplate(text));
    }

    /// <summary>Reads <c>chat_template.jinja</c>, or else the field <c>chat_template</c> of <c>tokenizer_config.json</c>.</summary>
    /// <returns>Null if the folder has no template.</returns>
    /// <exception cref="InvalidDataException">A file is damaged, or the template is not supported; the message names the construct.</exception>
    public static ChatTemplate? Find(string folder)
    {
        string file = Path.Combine(folder, "chat_template.jinja"), configuration = Path.Combine(folder, "tokenizer_config.json");
        Dictionary<string, JsonElement> fields = ReadFields(configuration);
        Dictionary<string, object?> tokens = ReadSpecialTokens(folder);
        if (File.Exists(file)) return new(System.Text.Encoding.UTF8.GetString(BoundedFile.ReadAllBytes(file, LargestTemplate)), file, tokens);
        JsonElement field = fields.GetValueOrDefault("chat_template");
        if (field.ValueKind is JsonValueKind.Undefined or JsonValueKind.Null) return null;
        string? text = field.ValueKind == JsonValueKind.Array
            ? StringOf(field.EnumerateArray().FirstOrDefault(static named => StringOf(named, "name") == "default"), "template")
            : StringOf(field, "");
        return text is { Length: <= LargestTemplate }
            ? new(text, configuration, tokens)
            : throw new InvalidDataException($"'chat_template' in {configuration} has no default template of at most 1 MiB");
    }

    /// <summary>Returns a conversation as text, with its special tokens spelled out. Encode it without adding any.</summary>
    /// <param name="messages">The conversation.</param>
    /// <param name="addGenerationPrompt">Whether to end with the text that starts an answer.</param>
    /// <exception cref="FormatException">The template rejects the conversation, for example for the order of its roles.</exception>
    /// <exception cref="InvalidDataException">The template uses an operation that is not supported.</exception>
    public string Render(IEnumerable<ChatMessage> messages, bool addGenerationPrompt = false) => Refusing(() => template.Render(new(specialTokens)
    {
        ["messages"] = messages.Select(static object? (message) =>
            new Dictionary<string, object?> { ["role"] = message.Role, ["content"] = message.Content }).ToList(),
        ["add_generation_prompt"] = addGenerationPrompt,
        ["tools"] = null,
        ["documents"] = null,
        [JinjaFunctions.Today] = true,
    }));

    /// <summary>Returns <c>bos_token</c>, <c>eos_token</c> and the like, as the folder's tokenizer spells them.</summary>
    internal static Dictionary<string, object?> ReadSpecialTokens(string folder)
    {
        Dictionary<string, object?> tokens = [];
        foreach (string file in (string[])["special_tokens_map.json", "tokenizer_config.json"])
        {
            foreach ((string name, JsonElement value) in ReadFields(Path.Combine(folder, file)))
            {
                if (name.EndsWith("_token", StringComparison.Ordinal) && StringOf(value, "content") is { } token) tokens[name] = token;
            }
        }

        return tokens;
    }

    /// <summary>
    /// Renders a conversation, and finds what a model generates in it: each answer from the end of the generation prompt to the end of
    /// its turn. Rendering prefixes would not do, since templates treat the last turn differently.
    /// </summary>
    /// <param name="messages">The conversation.</param>
    /// <param name="first">The index of the first message that may be an answer.</param>
    internal (string Text, List<Range> Answers) RenderWithAnswers(ChatMessage[] messages, int first)
    {
        string text = Render(messages), closing = Around([new(User, "?"), new(Assistant, "")], 1).After;
        List<Range> answers = [];
        for (int i = Math.Max(1, first); i < messages.Length; i++)
        {
            if (messages[i].Role != Assistant) continue;
            (string before, string after) = Around(messages, i);
            string prompt = Render(messages[..i], addGenerationPrompt: true);
            int start = text.AsSpan().CommonPrefixLength(before);
            if (prompt.Length < start && text.StartsWith(prompt, StringComparison.Ordinal)) start = prompt.Length;
            if (!text.AsSpan(start).EndsWith(after)) throw Unsupported("the text after an answer depends on the answer");
            answers.Add(start..(text.Length - after.Length + after.AsSpan().CommonPrefixLength(closing)));
        }

        return (text, answers);
    }

    private static Dictionary<string, JsonElement> ReadFields(string file)
    {
        try
        {
            return File.Exists(file)
                ? JsonSerializer.Deserialize<Dictionary<string, JsonElement>>(BoundedFile.ReadAllBytes(file, LargestConfiguration)) ?? []
                : [];
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{file} is damaged: {error.Message}", error);
        }
    }

    // A string, or an object with the string in a field.
    private static string? StringOf(JsonElement value, string field)
    {
        if (value.ValueKind == JsonValueKind.Object && value.TryGetProperty(field, out JsonElement inner)) value = inner;
        return value.ValueKind == JsonValueKind.String ? value.GetString() : null;
    }

    private (string Before, string After) Around(ChatMessage[] messages, int answer) =>
        Render([.. messages[..answer], new(Assistant, Marker), .. messages[(answer + 1)..]]).Split(Marker) is [var before, var after]
            ? (before, after)
            : throw Unsupported("it does not write each answer exactly once");

    private T Refusing<T>(Func<T> run)
    {
        try
        {
            return run();
        }
        catch (Exception error) when (error is NotSupportedException or ArgumentException)
        {
            throw Unsupported(error.Message);
        }
    }

    private InvalidDataException Unsupported(string reason) => new(
        $"the chat template in {source} is not supported: {reason}. Format the conversations yourself, as 'prompt' and 'completion'");
}
