using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>Describes how a prompt starts, and the chat template.</summary>
/// <remarks>
/// llama.cpp starts plain prompts and rendered chats alike, but transformers adds no token to a chat. Where one setting cannot serve both,
/// chats get the trained tokens, and a warning says how to write a plain prompt.
/// </remarks>
internal static class GgufPrompts
{
    private static readonly string[] TokenVariables =
        ["bos_token", "eos_token", "pad_token", "unk_token", "sep_token", "cls_token", "mask_token"];

    /// <exception cref="InvalidDataException">llama.cpp cannot start or end a text like the model.</exception>
    public static void Describe(PretrainedModel model, SpacePrefix prefix, GgufHeader header, List<Notice> notices)
    {
        PretrainedTokenizer tokenizer = model.Tokenizer;
        string? template = SavedFormat.PinReasoningSwitch(PromptFormat.FindTemplate(model));
        string? chat = template is null ? null : RenderSample(model, template, notices);
        int end = GgufStopTokens.Describe(model, header, notices);
        int start = DescribeOpening(model, chat, end, header, notices);
        string space = DescribeSpace(tokenizer, prefix, chat, header, notices);

        // Without a template, llama.cpp would wrap messages in ChatML, which the model has not learned.
        template ??= PromptFormat.WritePlain(model);
        var provided = new Dictionary<string, string> { ["bos_token"] = tokenizer.TextOf(start), ["eos_token"] = tokenizer.TextOf(end) };
        header.Add("tokenizer.chat_template", space + DefineTokens(model, template, provided));
        if (tokenizer.ToolTemplate is not { } tools || tools == template) return;
        header.Add("tokenizer.chat_template.tool_use", space + DefineTokens(model, tools, provided));
    }

    private static string? RenderSample(PretrainedModel model, string template, List<Notice> notices)
    {
        try
        {
            return ChatTemplate.Of(model, template, model.Folder).Render([new(Turn.User, "Hello")], addGenerationPrompt: true);
        }
        catch (Exception error) when (error is InvalidDataException or FormatException)
        {
            notices.Add(NoticeCode.Tokenization, $"a chat may start with other tokens in llama.cpp, as a sample failed: {error.Message}");
            return null;
        }
    }

    // Returns the file's beginning-of-sequence token. Without one, llama.cpp would take an arbitrary token.
    private static int DescribeOpening(PretrainedModel model, string? chat, int end, GgufHeader header, List<Notice> notices)
    {
        PretrainedTokenizer tokenizer = model.Tokenizer;
        int[] opening = tokenizer.EncodePrompt("");
        string spelled = string.Concat(opening.Select(tokenizer.TextOf));
        if (opening.Length > 1)
        {
            throw new InvalidDataException(
                $"the tokenizer of {model.Folder} starts a text with {spelled}, but llama.cpp adds one token at most: "
                + GgufArchitecture.Remedy);
        }

        bool chatsAgree = chat is null || chat.StartsWith(spelled, StringComparison.Ordinal);
        if (!chatsAgree)
        {
            notices.Add(NoticeCode.Tokenization,
                $"the chat template does not start with {spelled}, so llama.cpp will not add it: start a plain prompt with it yourself");
        }

        int start = opening.FirstOrDefault(tokenizer.BosToken?.Id ?? end);
        header.Add("tokenizer.ggml.bos_token_id", start);
        header.Add("tokenizer.ggml.add_bos_token", opening.Length == 1 && chatsAgree);
        header.Add("tokenizer.ggml.add_eos_token", false);
        return start;
    }

    // Returns the Jinja source that must precede the template.
    private static string DescribeSpace(
        PretrainedTokenizer tokenizer, SpacePrefix prefix, string? chat, GgufHeader header, List<Notice> notices)
    {
        const string Key = "tokenizer.ggml.add_space_prefix";
        if (prefix == SpacePrefix.First && chat is not null)
        {
            header.Add(Key, false);
            notices.Add(NoticeCode.Tokenization,
                "so that chats get the trained tokens, llama.cpp will add no space before a text: start a plain prompt with one yourself");
            bool needsSpace = !tokenizer.AddedTexts.Append(" ").Any(text => chat.StartsWith(text, StringComparison.Ordinal));
            return needsSpace ? "{{ ' ' }}" : "";
        }

        header.Add(Key, prefix != SpacePrefix.Never);
        if (prefix is SpacePrefix.Never or SpacePrefix.Always) return "";
        string place = prefix == SpacePrefix.First ? "after a special token" : "between a special token and a space";
        notices.Add(NoticeCode.Tokenization, $"unlike the tokenizer, llama.cpp inserts a space {place}, and before a leading space");
        return "";
    }

    // llama.cpp gives a template only the file's two tokens, which need not be those that the tokenizer names.
    private static string DefineTokens(PretrainedModel model, string template, Dictionary<string, string> provided)
    {
        string definitions = "";
        foreach (string name in TokenVariables.Where(name => template.Contains(name, StringComparison.Ordinal)))
        {
            string text = ChatTemplate.Of(model, "{{ " + name + " }}", model.Folder).Render([]);
            if (text == provided.GetValueOrDefault(name, "")) continue;
            // Jinja drops one line break after a statement, which must not be the template's own.
            definitions += $"{{% set {name} = {JinjaJson.Default.Write(text)} %}}\n";
        }

        return definitions + template;
    }
}
