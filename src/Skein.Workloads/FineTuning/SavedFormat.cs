using System.Text.Json.Nodes;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>The <see cref="PromptFormat"/> that a run saves with its model.</summary>
/// <param name="Template">The chat template of the model's folder; null if it has none, or has not recorded it.</param>
/// <param name="Replaced">The template that one for plain prompts has replaced. Later runs learn conversations in it.</param>
/// <param name="HasReasoning">Whether the model has learned answers with reasoning.</param>
internal sealed record SavedFormat(string? Template = null, string? Replaced = null, bool HasReasoning = false)
{
    private const string TemplateField = "saved_chat_template", ReplacedField = "replaced_chat_template", ReasoningField = "reasoning";

    public static SavedFormat Read(string folder) => Parse(FineTunedModel.ReadSettings(folder));

    public static SavedFormat Parse(SettingsFile recorded) =>
        new(recorded.Text(TemplateField), recorded.Text(ReplacedField), recorded.Flag(ReasoningField) == true);

    /// <summary>Returns the format that a model has after training.</summary>
    /// <param name="model">The base model.</param>
    /// <param name="ownTemplate">The template that training uses instead of the model's, or null.</param>
    /// <param name="findings">Describes the training data.</param>
    public static SavedFormat Choose(PretrainedModel model, string? ownTemplate, TokenFindings findings)
    {
        PromptSurvey survey = findings.Survey;
        bool reasons = survey.HasReasoning || Read(model.Folder).HasReasoning;
        string? learned = findings.UsedTemplate ? PromptFormat.FindChatTemplate(model) : PromptFormat.FindOwnTemplate(model);
        string? source = ownTemplate ?? JoinTemplates(learned, model.Tokenizer.ToolTemplate);
        bool wasPlain = PromptFormat.IsPlain(model.Tokenizer.ChatTemplate);
        // Earlier data rules apply Alpaca's format without a template, but the plain one must not stay in the folder.
        if (wasPlain && findings.Format == ExampleReader.Instructions) source ??= PromptFormat.WriteAlpaca(model);
        // Texts without prompts teach no other format.
        bool staysPlain = wasPlain && ownTemplate is null && !findings.UsedTemplate && findings.Format != ExampleReader.Instructions;
        bool isPlain = findings.Format == ExampleReader.Completions ? survey.HasPlainPrompts : staysPlain;
        if (isPlain) return new(PromptFormat.WritePlain(model), source, reasons);
        return new(source is null ? null : AddDefaults(source, survey.Arguments ?? []), Replaced: null, reasons);
    }

    /// <summary>Keeps reasoning off in a template whose training had it off. llama.cpp's server would override the default.</summary>
    public static string? PinReasoningSwitch(string? source)
    {
        string off = WriteDefault(ReasoningTags.Switch, bool.FalseString);
        string? first = source?.Split('\n').FirstOrDefault(static line => line.Contains(ReasoningTags.Switch, StringComparison.Ordinal));
        return first == off ? $"{{% set {ReasoningTags.Switch} = false %}}\n{source}" : source;
    }

    /// <summary>Returns a note if training on some data takes a chat model out of its template.</summary>
    public IEnumerable<Notice> NoteReplacement(PretrainedModel model, string data)
    {
        if (Replaced is null || PromptFormat.IsPlain(model.Tokenizer.ChatTemplate)) yield break;
        yield return new(NoticeCode.AdjustedExamples,
            $"the prompts of {data} are learned without the model's chat template, so the saved model takes plain prompts too; to keep "
            + "the template, name the columns 'instruction' and 'output'");
    }

    public void AddTo(JsonObject fields)
    {
        Set(TemplateField, Template);
        Set(ReplacedField, Replaced);
        Set(ReasoningField, HasReasoning ? true : null);

        void Set(string name, JsonNode? value)
        {
            if (value is null) fields.Remove(name);
            else fields[name] = value;
        }
    }

    // A saved folder has one template. Jinja drops the last line break of a file.
    private static string? JoinTemplates(string? usual, string? forTools)
    {
        if (usual is null || forTools is null) return usual;
        return $"{{% if tools %}}\n{DropLastBreak(forTools)}{{% else %}}\n{DropLastBreak(usual)}{{% endif %}}";

        static string DropLastBreak(string source) => source.EndsWith('\n') ? source[..^1] : source;
    }

    // No settings file has a place for the arguments that every program would read.
    private static string AddDefaults(string source, Dictionary<string, string> arguments)
    {
        IEnumerable<string> names = arguments.Keys.Order(StringComparer.Ordinal);
        string defaults = string.Concat(names.Select(name => $"{WriteDefault(name, arguments[name])}\n"));
        return source.StartsWith(defaults, StringComparison.Ordinal) ? source : defaults + source;
    }

    private static string WriteDefault(string name, string value) =>
        $"{{% if {name} is not defined %}}{{% set {name} = {value} %}}{{% endif %}}";
}
