using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Chat;

/// <summary>Writes tool calls as a model learns to generate them.</summary>
/// <param name="template">The model's template for conversations with tools.</param>
/// <param name="tokenizer">The model's tokenizer.</param>
/// <param name="reasoning">The model's reasoning tags, or null.</param>
/// <param name="stopTokens">The tokens at which its answers end.</param>
internal sealed class ToolCallWriter(
    ChatTemplate template, PretrainedTokenizer tokenizer, ReasoningTags? reasoning, IReadOnlyList<int> stopTokens)
{
    private const string AnyTools = """
        [{"type": "function", "function": {"name": "f", "description": "d", "parameters": {"type": "object", "properties": {}}}}]
        """;

    private static readonly Conversation Request = new([new(Turn.User, "?")])
    {
        Variables = new Dictionary<string, object?> { ["tools"] = JinjaJson.Parse(AnyTools) },
    };

    /// <summary>Whether the template asks for Hermes' format, but expects calls as an answer's text, as SmolLM3's does.</summary>
    private bool ExpectsCallsAsText =>
        !template.Mentions("tool_calls") && template.Render(Request).Contains("<tool_call>", StringComparison.Ordinal);

    /// <summary>Returns a message in the form in which the template writes its calls.</summary>
    public Turn Adapt(Turn turn)
    {
        if (turn.Calls.Count == 0 || !ExpectsCallsAsText) return turn;
        IEnumerable<string> calls = turn.Calls
            .Select(static call => new Dictionary<string, object?> { ["name"] = call.Name, ["arguments"] = call.Arguments })
            .Select(static call => $"<tool_call>\n{JinjaJson.Default.Write(call)}\n</tool_call>");
        return turn with { Content = string.Join('\n', calls.Prepend(turn.Content)).TrimStart(), Calls = [] };
    }

    /// <summary>Returns an answer with these calls, without reasoning or its end token; null if the template cannot write it.</summary>
    public string? Write(params ToolCall[] calls)
    {
        try
        {
            Conversation chat = Request with { Turns = [.. Request.Turns, Adapt(new(Turn.Assistant, null) { Calls = calls })] };
            var finder = new AnswerFinder(template, chat, tokenizer.SpecialTexts, tokenizer.AddedTexts);
            if (finder.Render(chat, new()) is not (var text, [var learned])) return null;
            string[] ends = [.. stopTokens.Select(tokenizer.TextOf).Append(finder.EndToken).OfType<string>()];
            string answer = new StopSequences(ends).Filter(text[learned], isLast: true);
            return (reasoning?.RemoveFrom(answer) ?? answer).Trim();
        }
        catch (Exception error) when (error is InvalidDataException or FormatException)
        {
            return null;
        }
    }
}
