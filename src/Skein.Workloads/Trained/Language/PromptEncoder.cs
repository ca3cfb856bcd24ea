using Skein.Data;
using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Language;

/// <summary>Wraps and tokenizes prompts as a stored model saw them in training. Thread-safe.</summary>
internal sealed class PromptEncoder
{
    private readonly LanguageModelFolder folder;
    private readonly Lock rendering = new();

    // Null for a built-in model.
    private readonly ExampleEncoder? encoder;
    private readonly ChatTemplate? replacement;
    private readonly string? source;
    private readonly string[] marks = [];
    private readonly bool hasOwnTemplate;

    // A model may have learned Alpaca's format without saving a template. Tables still get that text, and chats its template.
    private readonly bool hasUnsavedTemplate;

    /// <param name="folder">The model.</param>
    /// <param name="templateFile">A Jinja file that replaces the model's chat template, or null.</param>
    /// <exception cref="InvalidDataException">The template is missing or unsupported.</exception>
    /// <exception cref="ArgumentException">A built-in model is given a template.</exception>
    public PromptEncoder(LanguageModelFolder folder, string? templateFile)
    {
        this.folder = folder;
        if (folder.Pretrained is not { } model)
        {
            if (templateFile is not null) throw new ArgumentException("--chat-template applies only to pretrained language models");
            DataFormat = ExampleReader.Completions;
            return;
        }

        source = templateFile is null ? PromptFormat.FindTemplate(model) : ReadTemplate(templateFile);
        hasOwnTemplate = templateFile is not null || ChatSettings.Read(model.Folder).Template is not null;
        hasUnsavedTemplate = !hasOwnTemplate && PromptFormat.IsUnsaved(model);
        // The model's own template is parsed only when it is needed, since plain prompts work even if it is not supported.
        bool isReplaced = hasOwnTemplate || hasUnsavedTemplate || PromptFormat.IsPlain(source);
        replacement = isReplaced && source is not null ? ChatTemplate.Of(model, source, templateFile ?? model.Folder) : null;
        encoder = new(model, replacement);
        marks = PromptFormat.ListMarks(model, source);
        DataFormat = PromptFormat.FindDataFormat(model);
        var saved = SavedFormat.Read(model.Folder);
        IsRecorded = saved.Template is not null;
        Reasoning = ReasoningTags.Find(model, source, saved.HasReasoning);
    }

    /// <summary>Whether training has recorded its template.</summary>
    public bool IsRecorded { get; }

    /// <summary>The tags around the model's reasoning; null if it does not reason.</summary>
    public ReasoningTags? Reasoning { get; }

    /// <summary>The format of the training data; null for a model from elsewhere.</summary>
    public string? DataFormat { get; }

    /// <summary>Whether there is a template to wrap messages in.</summary>
    public bool TakesConversations => source is not null;

    /// <summary>Whether a chat template has been used so far.</summary>
    public bool UsedTemplate => encoder?.UsedTemplate == true;

    private bool HasTemplate => TakesConversations && !hasUnsavedTemplate;

    /// <summary>Returns whether a text is in the chat template already.</summary>
    public bool IsWrapped(string text) => marks.Any(text.Contains);

    /// <summary>Parses the template for conversations with or without tools; null if there is none.</summary>
    /// <exception cref="InvalidDataException">The template is not supported.</exception>
    public ChatTemplate? ParseTemplate(bool hasTools) =>
        TakesConversations ? replacement ?? ChatTemplate.Of(folder.Pretrained!, hasTools) : null;

    /// <summary>Recognizes the columns of a table of prompts. Collective.</summary>
    public ExampleReader OpenReader(Table table) => ExampleReader.OpenPrompts(table, HasTemplate, hasOwnTemplate, DataFormat);

    /// <summary>Returns the prompt for a chat's messages.</summary>
    /// <exception cref="FormatException">The only message is empty, and no template wraps it.</exception>
    public Example FromMessages(Conversation chat)
    {
        if (chat.Turns is not [{ Role: Turn.User, Content: { } text }]) return chat;
        bool isFormatted = DataFormat == ExampleReader.Completions && !hasOwnTemplate && IsWrapped(text);
        if (TakesConversations && !PromptFormat.IsPlain(source) && !isFormatted) return chat;
        return text.Length > 0 ? new CompletionExample(text, "") : throw new FormatException("the message is empty");
    }

    /// <summary>Returns the tokens after which the model's answer starts.</summary>
    /// <exception cref="FormatException">The chat template rejects a conversation, or there is none.</exception>
    public IReadOnlyList<int> Encode(Example prompt)
    {
        if (prompt is Conversation && !TakesConversations)
        {
            throw new FormatException($"{folder.Path} has no chat template, so it takes a single prompt, but no conversation");
        }

        if (encoder is null)
        {
            string text = prompt is CompletionExample pair ? pair.Prompt : ((DocumentExample)prompt).Text;
            return folder.Tokenizer.Encode(text);
        }

        PretrainedTokenizer tokenizer = folder.Pretrained!.Tokenizer;
        return prompt switch
        {
            CompletionExample pair => tokenizer.EncodePrompt(pair.Prompt),
            Conversation chat => tokenizer.Encode(Render(chat), addSpecialTokens: false),
            _ => encoder.EncodeLong(((DocumentExample)prompt).Text),
        };

        string Render(Conversation chat)
        {
            lock (rendering) return encoder.RenderPrompt(chat);
        }
    }

    private static string ReadTemplate(string file) =>
        PretrainedTokenizer.ReadTemplate(file) ?? throw new InvalidDataException($"--chat-template {file} is no file");
}
