using System.Text.RegularExpressions;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning.Answers;

/// <summary>The texts around the reasoning with which a model starts an answer.</summary>
/// <remarks>
/// A model that was fine-tuned on rows with <c>enable_thinking</c> set to false does not reason by default, and its GGUF export never
/// reasons.
/// </remarks>
internal sealed partial record ReasoningTags(string Open, string Close)
{
    /// <summary>The argument by which templates turn reasoning on or off.</summary>
    public const string Switch = "enable_thinking";

    private static readonly ReasoningTags Mistral = new("[THINK]", "[/THINK]");

    public static ReasoningTags Usual { get; } = new("<think>", "</think>");

    public string Markup => Open + Close;

    /// <summary>Returns a model's tags; null if nothing suggests that it reasons.</summary>
    /// <param name="model">The model.</param>
    /// <param name="source">Its chat template, or null.</param>
    /// <param name="isLearned">Whether its training data had reasoning.</param>
    public static ReasoningTags? Find(PretrainedModel model, string? source, bool isLearned)
    {
        // Skein's own template has the tags, whether or not the model has ever seen them.
        if (!isLearned && source == ChatMarkup.Write(model.Tokenizer)) return null;
        return Array.Find([Usual, Mistral], IsInTemplate) ?? Probe(model, source) ?? (isLearned ? Usual : null);

        bool IsInTemplate(ReasoningTags tags) => source is not null
            && (source.Contains(tags.Open, StringComparison.Ordinal) || source.Contains(tags.Close, StringComparison.Ordinal));
    }

    /// <summary>Returns a complete answer without its reasoning, whose opening tag may have been in the prompt.</summary>
    public string RemoveFrom(string answer) => answer.Split(Close, 2)[^1];

    // Finds other tags by rendering an answer with reasoning.
    private static ReasoningTags? Probe(PretrainedModel model, string? source)
    {
        if (source?.Contains(Turn.Reasoning, StringComparison.Ordinal) != true) return null;
        var answer = new Turn(Turn.Assistant, "\uE001") { Fields = new Dictionary<string, object?> { [Turn.Reasoning] = "\uE000" } };
        try
        {
            string text = ChatTemplate.Of(model, source, model.Folder).Render(new Conversation([new(Turn.User, "?"), answer]));
            Match found = AroundReasoning().Match(text);
            return found.Success ? new(found.Groups["open"].Value, found.Groups["close"].Value) : null;
        }
        catch (Exception error) when (error is InvalidDataException or FormatException)
        {
            // The problem is reported when a conversation needs the template.
            return null;
        }
    }

    [GeneratedRegex(@"(?<open><[^<>]+>|\[[^\[\]]+\])\s*\uE000\s*(?<close>\S.*?)\s*\uE001", RegexOptions.Singleline)]
    private static partial Regex AroundReasoning();
}
