using System.Text.Json.Nodes;
using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Pretrained;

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

    private const int LongestTemplate = 1 << 20;

    // Private-use characters, which templates leave alone.
    private const string Marker = "\uE000\uE001\uE000";

    private readonly JinjaTemplate template;
    private readonly string folder;
    private readonly Dictionary<string, object?> specialTokens;

    internal ChatTemplate(string text, string folder, params (string Name, string? Text)[] specialTokens)
    {
        this.folder = folder;
        this.specialTokens = specialTokens.Where(static token => token.Text is not null)
            .ToDictionary(static token => token.Name, static object? (token) => token.Text);
        if (text.Length > LongestTemplate) throw Unsupported($"it has more than {LongestTemplate:N0} characters");
        template = Refusing(() => new JinjaTemplate(text));
    }

    /// <summary>Returns the default template of a model.</summary>
    /// <exception cref="InvalidDataException">The model has none, or it is not supported; the message names the construct.</exception>
    public static ChatTemplate Of(PretrainedModel model)
    {
        ArgumentNullException.ThrowIfNull(model);
        PretrainedTokenizer tokenizer = model.Tokenizer;
        SettingsFile config = SettingsFile.Read(Path.Combine(model.Folder, PretrainedTokenizer.ConfigFile));
        SettingsFile special = SettingsFile.Read(Path.Combine(model.Folder, "special_tokens_map.json"));
        return new(
            tokenizer.ChatTemplate ?? throw new InvalidDataException(
                $"{model.Folder} has no chat template, so the format of a conversation is unknown: use an instruction-tuned model, add a "
                + "chat_template.jinja to the folder, or train on 'prompt' and 'completion'"),
            model.Folder, Token("bos_token", tokenizer.BosToken), Token("eos_token", tokenizer.EosToken), Token("pad_token"),
            Token("unk_token"), Token("sep_token"), Token("cls_token"), Token("mask_token"));

        // A template sees only the tokenizer's own tokens, not the ids in config.json. The classes of particular models have defaults.
        (string, string?) Token(string name, SpecialToken? usual = null)
        {
            bool hasDefault = !config.Fields.ContainsKey(name)
                && config.Text("tokenizer_class") is not ("PreTrainedTokenizerFast" or "TokenizersBackend");
            JsonNode? named = config[name] ?? special[name];
            return (name, (named is JsonObject fields ? fields["content"] : named)?.ToString() ?? (hasDefault ? usual?.Text : null));
        }
    }

    /// <summary>Returns a conversation as text, with its special tokens spelled out. Encode it without adding any.</summary>
    /// <param name="messages">The conversation.</param>
    /// <param name="addGenerationPrompt">Whether to end with the text that starts an answer.</param>
    /// <exception cref="FormatException">The template rejects the conversation, for example for the order of its roles.</exception>
    /// <exception cref="InvalidDataException">The template uses an operation that is not supported.</exception>
    public string Render(IEnumerable<ChatMessage> messages, bool addGenerationPrompt = false)
    {
        var variables = new Dictionary<string, object?>(specialTokens)
        {
            ["messages"] = messages.Select(static object? (message) =>
                new Dictionary<string, object?> { ["role"] = message.Role, ["content"] = message.Content }).ToList(),
            ["add_generation_prompt"] = addGenerationPrompt,
            ["tools"] = null,
            ["documents"] = null,
            [JinjaFunctions.Today] = true,
        };
        return Refusing(() => template.Render(variables));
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
        $"the chat template of {folder} is not supported: {reason}. Format the conversations yourself, as 'prompt' and 'completion'");
}
