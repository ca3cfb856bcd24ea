using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// The format in which a model has learned instructions: its chat template, or Alpaca's format (Taori et al. 2023) for a base model without
/// one. Training applies that format as a chat template and saves it as one, so every reader of the folder gets the same tokens.
/// </summary>
internal static class PromptFormat
{
    private const string Heading = "{#- Alpaca's format, written by Skein. A request's text after its first blank line is the input. -#}";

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
        // An exported folder has no description.
        bool hasAlpaca = model.Tokenizer.ChatTemplate?.StartsWith(Heading, StringComparison.Ordinal) == true;
        return FineTunedModel.ReadDataFormat(model.Folder) ?? (hasAlpaca ? ExampleReader.Instructions : null);
    }

    /// <summary>Returns whether a prompt has the text with which a template starts an answer, so that it is formatted already.</summary>
    public static bool IsApplied(ChatTemplate template, string prompt)
    {
        ChatMessage[] request = [new(Turn.User, "\uE000")];
        string afterRequest = template.Render(request, addGenerationPrompt: true).Split(request[0].Content)[^1].Trim();
        return afterRequest.Length > 0 && prompt.Contains(afterRequest, StringComparison.Ordinal);
    }

    /// <summary>Returns whether a model has learned instructions in Alpaca's format, but its folder lacks the template.</summary>
    public static bool IsUnsaved(PretrainedModel model) =>
        model.Tokenizer.ChatTemplate is null && FineTunedModel.ReadDataFormat(model.Folder) == ExampleReader.Instructions;

    public static ChatTemplate CreateAlpaca(PretrainedModel model) => ChatTemplate.Of(model, WriteAlpaca(model), model.Folder);

    /// <summary>Returns the Jinja source of Alpaca's format. It spells out the special tokens, which not every folder names.</summary>
    public static string WriteAlpaca(PretrainedModel model)
    {
        PretrainedTokenizer tokenizer = model.Tokenizer;
        string end = tokenizer.EosToken is { } token && tokenizer.AddedTexts.Contains(token.Text) ? token.Text : "";
        string setEnd = "{%- set end = " + JinjaJson.Default.Write(end) + " -%}";
        string opening = "{{- " + JinjaJson.Default.Write(SpellOpening(tokenizer)) + " -}}";
        return string.Join('\n', Heading, setEnd, opening, Messages.ReplaceLineEndings("\n"));
    }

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
