using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>ChatML with Hermes-style tool calls, in which a model that Skein has pretrained learns its first conversations.</summary>
internal static class ChatMarkup
{
    // It has no instructions in prose, which a small model could not follow, and which would fill its context.
    // It takes arguments only as a mapping, so training spells them as serving does, whatever escapes and spaces their file has.
    private const string Source = """
        {%- if tools -%}
            {{- '<|im_start|>tools' -}}
            {%- for tool in tools -%}
                {{- '\n' + (tool | tojson) -}}
            {%- endfor -%}
            {{- '<|im_end|>\n' -}}
        {%- endif -%}
        {%- for message in messages -%}
            {{- '<|im_start|>' + message.role + '\n' -}}
            {%- if message.reasoning_content -%}
                {{- '<think>\n' + message.reasoning_content + '\n</think>\n\n' -}}
            {%- endif -%}
            {{- message.content or '' -}}
            {%- for call in message.tool_calls or [] -%}
                {%- set function = call.function or call -%}
                {{- '<tool_call>\n{"name": "' + function.name + '", "arguments": ' -}}
                {{- function.arguments | tojson -}}
                {{- '}\n</tool_call>' -}}
            {%- endfor -%}
            {{- '<|im_end|>\n' -}}
        {%- endfor -%}
        {%- if add_generation_prompt -%}
            {{- '<|im_start|>assistant\n' -}}
        {%- endif -%}
        """;

    /// <summary>Returns the Jinja source. With a tokenizer that lacks ChatML's tokens, the end-of-sequence token ends a turn.</summary>
    public static string Write(PretrainedTokenizer tokenizer)
    {
        string source = Source.ReplaceLineEndings("\n");
        if (tokenizer.BosToken is not null) source = "{{- bos_token -}}\n" + source;
        if (tokenizer.AddedTexts.Contains(TokenizerTraining.EndOfTurn)) return source;
        return source.Replace($"'{TokenizerTraining.EndOfTurn}", "eos_token + '", StringComparison.Ordinal)
            .Replace(TokenizerTraining.StartOfTurn, "", StringComparison.Ordinal);
    }
}
