using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.FineTuning.Jinja;

namespace Skein.Workloads.FineTuning;

/// <summary>The properties of some training examples that decide how the model must be prompted. Serializable.</summary>
/// <param name="HasPlainPrompts">Whether any prompt is outside the model's chat template.</param>
/// <param name="HasReasoning">Whether any answer has reasoning.</param>
/// <param name="Arguments">The template's arguments that all conversations share, as Jinja literals; null without conversations.</param>
internal sealed record PromptSurvey(bool HasPlainPrompts = false, bool HasReasoning = false, Dictionary<string, string>? Arguments = null)
{
    /// <summary>Describes a pair, given the <see cref="PromptFormat.ListMarks"/> of the model's template.</summary>
    public static PromptSurvey Of(CompletionExample pair, string[] marks) =>
        new(!marks.Any(pair.Prompt.Contains), Reasons(pair.Completion));

    public static PromptSurvey Of(Conversation chat, ChatTemplate template)
    {
        bool reasons = chat.Turns.Any(static turn => turn.IsLearned && (turn.Fields.ContainsKey(Turn.Reasoning) || Reasons(turn.Content)));
        Dictionary<string, string> arguments = chat.Variables
            .Where(variable => variable.Key is not ("tools" or ExampleReader.Documents) && template.Mentions(variable.Key))
            .ToDictionary(static variable => variable.Key, static variable => JinjaJson.Python.Write(variable.Value));
        return new(HasPlainPrompts: false, reasons, arguments);
    }

    public PromptSurvey Merge(PromptSurvey other)
    {
        Dictionary<string, string>? shared = Arguments?.Intersect(other.Arguments ?? Arguments).ToDictionary() ?? other.Arguments;
        return new(HasPlainPrompts || other.HasPlainPrompts, HasReasoning || other.HasReasoning, shared);
    }

    private static bool Reasons(string? answer) => answer?.Contains(ReasoningTags.Usual.Close, StringComparison.Ordinal) == true;
}
