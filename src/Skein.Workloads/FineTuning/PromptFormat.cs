using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// The format in which a model has learned its prompts: its chat template, Alpaca's format (Taori et al. 2023) for a base model without
/// one, or plain text. Each is saved as the chat template, so every reader of the folder gets the tokens of training.
/// </summary>
/// <remarks>
/// The <c>chat_template_kwargs</c> that all rows share become the template's defaults. After plain prompts and completions, the template
/// passes a message on as it is, after any system message. A later fine-tune on conversations then returns to the base model's template.
/// Otherwise retraining keeps the template, and applies it to prompts and completions too, as <c>--chat-template</c> does.
/// </remarks>
internal static class PromptFormat
{
    private const string Heading = "{#- Alpaca's format, written by Skein. A request's text after its first blank line is the input. -#}";

    private const string PlainHeading = "{#- Plain prompts, written by Skein. The model continues a message as it is. -#}";

    // Each earlier exchange looks like one example of training.
    private const string PlainMessages = """
        {%- for message in messages -%}
            {%- if message.role == 'assistant' -%}
                {{- (message.content or '') + end -}}
            {%- elif loop.first or messages[loop.index0 - 1].role == 'assistant' -%}
                {{- start + message.content -}}
            {%- else -%}
                {{- '\n\n' + message.content -}}
            {%- endif -%}
        {%- endfor -%}
        """;

    private const string Messages = """
        {%- for message in messages -%}
            {%- if not loop.first -%}
                {{- '\n\n' -}}
            {%- endif -%}
            {%- if message.role == 'system' -%}
                {{- message.content -}}
            {%- elif message.role == 'user' -%}
                {%- set parts = message.content.split('\n\n', 1) -%}
                {{- '### Instruction:\n' + parts[0] -}}
                {%- if parts | length > 1 -%}
                    {{- ('\n\n' if parts[1].startswith('### Input:') else '\n\n### Input:\n') + parts[1] -}}
                {%- endif -%}
            {%- elif message.role == 'assistant' -%}
                {{- '### Response:\n' + (message.content or '') + end -}}
            {%- else -%}
                {{- raise_exception('The Alpaca format has only the roles system, user and assistant') -}}
            {%- endif -%}
        {%- endfor -%}
        {%- if add_generation_prompt -%}
            {{- '\n\n### Response:\n' -}}
        {%- endif -%}
        """;

    /// <summary>Returns the format of the data that a model was last trained on; null if it is unknown.</summary>
    public static string? FindDataFormat(PretrainedModel model)
    {
        if (FineTunedModel.ReadDataFormat(model.Folder) is { } recorded) return recorded;
        // A folder that another program has saved keeps only the template.
        string? source = model.Tokenizer.ChatTemplate;
        if (IsPlain(source)) return ExampleReader.Completions;
        return source?.StartsWith(Heading, StringComparison.Ordinal) == true ? ExampleReader.Instructions : null;
    }

    /// <summary>Returns the template of the trained format, also if the folder has not saved it; null if there is none.</summary>
    public static string? FindTemplate(PretrainedModel model)
    {
        if (IsUnsaved(model)) return WriteAlpaca(model);
        return IsUnsavedPlain(model) ? WritePlain(model) : model.Tokenizer.ChatTemplate;
    }

    /// <summary>Returns the template in which a model learns conversations: its own, or ChatML for a new model.</summary>
    public static string? FindChatTemplate(PretrainedModel model) =>
        FindOwnTemplate(model) ?? (model.IsPretrainedBySkein ? ChatMarkup.Write(model.Tokenizer) : null);

    /// <summary>Returns the folder's template for conversations, which one for plain prompts may have replaced.</summary>
    public static string? FindOwnTemplate(PretrainedModel model) =>
        IsPlain(model.Tokenizer.ChatTemplate) ? SavedFormat.Read(model.Folder).Replaced : model.Tokenizer.ChatTemplate;

    public static bool IsPlain(string? source) => source?.StartsWith(PlainHeading, StringComparison.Ordinal) == true;

    /// <summary>Returns the texts of which any one shows that a prompt is in a template already.</summary>
    public static string[] ListMarks(PretrainedModel model, string? source)
    {
        if (source is null) return [];
        try
        {
            ChatMessage[] request = [new(Turn.User, "\uE000")];
            string prompt = ChatTemplate.Of(model, source, model.Folder).Render(request, addGenerationPrompt: true);
            string afterRequest = prompt.Split(request[0].Content)[^1].Trim();
            return afterRequest.Length > 0 ? [afterRequest] : [];
        }
        catch (Exception error) when (error is InvalidDataException or FormatException)
        {
            // Users format their prompts themselves if the template is not supported.
            return [.. model.Tokenizer.AddedTexts.Where(source.Contains)];
        }
    }

    /// <summary>Returns whether a model has learned instructions in Alpaca's format, but its folder lacks the template.</summary>
    public static bool IsUnsaved(PretrainedModel model) =>
        model.Tokenizer.ChatTemplate is null && FineTunedModel.ReadDataFormat(model.Folder) == ExampleReader.Instructions;

    public static ChatTemplate CreateAlpaca(PretrainedModel model) => ChatTemplate.Of(model, WriteAlpaca(model), model.Folder);

    /// <summary>Returns the Jinja source of Alpaca's format. It spells out the special tokens, which not every folder names.</summary>
    public static string WriteAlpaca(PretrainedModel model)
    {
        PretrainedTokenizer tokenizer = model.Tokenizer;
        string setEnd = Assign("end", SpellEnd(tokenizer));
        string opening = "{{- " + JinjaJson.Default.Write(SpellOpening(tokenizer)) + " -}}";
        return string.Join('\n', Heading, setEnd, opening, Messages.ReplaceLineEndings("\n"));
    }

    /// <summary>Returns the Jinja source that passes messages on as plain prompts and completions.</summary>
    public static string WritePlain(PretrainedModel model)
    {
        string setStart = Assign("start", SpellOpening(model.Tokenizer));
        string setEnd = Assign("end", SpellEnd(model.Tokenizer));
        return string.Join('\n', PlainHeading, setStart, setEnd, PlainMessages.ReplaceLineEndings("\n"));
    }

    private static bool IsUnsavedPlain(PretrainedModel model) => FineTunedModel.ReadDataFormat(model.Folder) == ExampleReader.Completions
        && SavedFormat.Read(model.Folder).Template is null && ChatSettings.Read(model.Folder).Template is null;

    private static string Assign(string name, string text) => $"{{%- set {name} = {JinjaJson.Default.Write(text)} -%}}";

    private static string SpellEnd(PretrainedTokenizer tokenizer) =>
        tokenizer.EosToken is { } token && tokenizer.AddedTexts.Contains(token.Text) ? token.Text : "";

    // SentencePiece puts a space before a text, but not always after the beginning-of-sequence token that is spelled out in one.
    private static string SpellOpening(PretrainedTokenizer tokenizer)
    {
        const string Start = "### Instruction:";
        string opening = string.Concat(tokenizer.EncodePrompt("").Select(tokenizer.TextOf));
        int[] expected = tokenizer.EncodePrompt(Start);
        bool needsSpace = !Spells(opening) && Spells($"{opening} ");
        return needsSpace ? $"{opening} " : opening;

        bool Spells(string text) => tokenizer.Encode(text + Start, addSpecialTokens: false).SequenceEqual(expected);
    }
}
