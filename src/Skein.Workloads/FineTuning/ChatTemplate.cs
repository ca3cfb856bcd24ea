using System.Text.Json.Nodes;
using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>One turn of a conversation.</summary>
/// <param name="Role"><c>system</c>, <c>user</c>, <c>assistant</c>, or another role that the template knows.</param>
/// <param name="Content">The text.</param>
internal sealed record ChatMessage(string Role, string Content);

/// <summary>
/// The chat template of a Hugging Face folder. It renders the text of <c>apply_chat_template</c>, or refuses a template that uses Jinja
/// beyond conditions, loops, variables, macros and common filters. Immutable and thread-safe.
/// </summary>
internal sealed class ChatTemplate
{
    private const int LongestTemplate = 1 << 20;

    private readonly JinjaTemplate template;
    private readonly string folder;
    private readonly Dictionary<string, object?> specialTokens;
    private readonly DateOnly? date;

    internal ChatTemplate(string text, string folder, params (string Name, string? Text)[] specialTokens)
    {
        this.folder = folder;
        this.specialTokens = specialTokens.Where(static token => token.Text is not null)
            .ToDictionary(static token => token.Name, static object? (token) => token.Text);
        if (text.Length > LongestTemplate) throw Unsupported($"it has more than {LongestTemplate:N0} characters");
        template = Refusing(() => new JinjaTemplate(text));
    }

    private ChatTemplate(ChatTemplate other, DateOnly date)
    {
        template = other.template;
        folder = other.folder;
        specialTokens = other.specialTokens;
        this.date = date;
    }

    internal static DateOnly Today => DateOnly.FromDateTime(TimeProvider.System.GetLocalNow().DateTime);

    /// <summary>Returns the default template of a model.</summary>
    /// <exception cref="InvalidDataException">The model has none, or it is not supported; the message names the construct.</exception>
    public static ChatTemplate Of(PretrainedModel model) => Of(model, model.Tokenizer.ChatTemplate ?? throw Missing(model), model.Folder);

    /// <summary>Returns the template in which a model learns conversations.</summary>
    internal static ChatTemplate Of(PretrainedModel model, bool hasTools)
    {
        string? source = (hasTools ? model.Tokenizer.ToolTemplate : null) ?? PromptFormat.FindChatTemplate(model);
        return Of(model, source ?? throw Missing(model), model.Folder);
    }

    /// <summary>Parses a template from <paramref name="origin"/> for a model's special tokens.</summary>
    internal static ChatTemplate Of(PretrainedModel model, string source, string origin)
    {
        PretrainedTokenizer tokenizer = model.Tokenizer;
        SettingsFile config = SettingsFile.Read(Path.Combine(model.Folder, PretrainedTokenizer.ConfigFile));
        SettingsFile special = SettingsFile.Read(Path.Combine(model.Folder, "special_tokens_map.json"));
        return new(
            source, origin, Token("bos_token", tokenizer.BosToken), Token("eos_token", tokenizer.EosToken), Token("pad_token"),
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
    public string Render(IEnumerable<ChatMessage> messages, bool addGenerationPrompt = false) =>
        Render(new Conversation([.. messages.Select(static message => new Turn(message.Role, message.Content))]), addGenerationPrompt);

    internal string Render(Conversation chat, bool addGenerationPrompt = false)
    {
        var variables = new Dictionary<string, object?>(specialTokens) { ["tools"] = null, ["documents"] = null };
        foreach ((string name, object? value) in chat.Variables) variables[name] = value;
        variables["messages"] = chat.Turns.Select(static object? (turn) => turn.ToJinja()).ToList();
        variables["add_generation_prompt"] = addGenerationPrompt;
        variables[JinjaFunctions.Today] = new JinjaMacro(call => JinjaFunctions.FormatDate(date ?? Today, call));
        return Refusing(() => template.Render(variables));
    }

    /// <summary>Returns whether the template may read a field or a variable.</summary>
    internal bool Mentions(string name) => template.Names.Contains(name);

    /// <summary>Returns this template with a fixed date in the place of today's; null changes nothing.</summary>
    internal ChatTemplate WithDate(DateOnly? fixedDate) => fixedDate is { } day ? new(this, day) : this;

    private static InvalidDataException Missing(PretrainedModel model) => new(
        $"{model.Folder} has no chat template, so the format of a conversation is unknown: use an instruction-tuned model, train "
        + "with --chat-template FILE, or train on 'prompt' and 'completion'");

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

    internal InvalidDataException Unsupported(string reason) => new(
        $"the chat template of {folder} is not supported: {reason}. Pass another with --chat-template, or format the conversations "
        + "yourself, as 'prompt' and 'completion'");
}
