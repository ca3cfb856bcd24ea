using Skein.Data;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Language;

/// <summary>Wraps and tokenizes prompts as a stored model saw them in training. Thread-safe.</summary>
internal sealed class PromptEncoder
{
    private readonly LanguageModelFolder folder;
    private readonly Lock encoding = new();

    // Null for a built-in model.
    private readonly ExampleEncoder? encoder;
    private readonly ChatTemplate? replacement;
    private readonly bool hasOwnTemplate;

    // Earlier releases wrapped instructions in Alpaca's format without a template. Tables still get that text, and chats its template.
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

        string? source = templateFile is null ? ChatSettings.Read(model.Folder).Template : ReadTemplate(templateFile);
        hasOwnTemplate = source is not null;
        hasUnsavedTemplate = source is null && PromptFormat.IsUnsaved(model);
        if (hasUnsavedTemplate) source = PromptFormat.WriteAlpaca(model);
        replacement = source is null ? null : ChatTemplate.Of(model, source, templateFile ?? model.Folder);
        encoder = new(model, replacement);
        DataFormat = PromptFormat.FindDataFormat(model);
    }

    /// <summary>The format of the training data; null for a model from elsewhere.</summary>
    public string? DataFormat { get; }

    /// <summary>Whether there is a template to wrap messages in.</summary>
    public bool TakesConversations => HasTemplate || hasUnsavedTemplate;

    /// <summary>Whether a chat template has been used so far.</summary>
    public bool UsedTemplate => encoder?.UsedTemplate == true;

    private bool HasTemplate => hasOwnTemplate || folder.Pretrained?.Tokenizer.ChatTemplate is not null;

    /// <summary>Returns whether a text is in the chat template already.</summary>
    public bool IsWrapped(string text) =>
        TakesConversations && PromptFormat.IsApplied(replacement ?? ChatTemplate.Of(folder.Pretrained!), text);

    /// <summary>Recognizes the columns of a table of prompts. Collective.</summary>
    public ExampleReader OpenReader(Table table) => ExampleReader.OpenPrompts(table, HasTemplate, hasOwnTemplate, DataFormat);

    /// <summary>Returns the prompt for a chat's messages.</summary>
    /// <exception cref="FormatException">The only message is empty, and no template wraps it.</exception>
    public Example FromMessages(IReadOnlyList<Turn> turns)
    {
        bool learnedPlainPrompts = DataFormat == ExampleReader.Completions && !hasOwnTemplate;
        bool takesPlainPrompt = learnedPlainPrompts || !TakesConversations;
        if (!takesPlainPrompt || turns is not [{ Role: Turn.User } only]) return new Conversation(turns);
        return only.Content is [_, ..] text ? new CompletionExample(text, "") : throw new FormatException("the message is empty");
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

        lock (encoding) return encoder.EncodePrompt(prompt);
    }

    private static string ReadTemplate(string file) =>
        PretrainedTokenizer.ReadTemplate(file) ?? throw new InvalidDataException($"--chat-template {file} is no file");
}
