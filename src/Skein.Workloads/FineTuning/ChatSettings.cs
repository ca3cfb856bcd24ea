using System.Text;
using System.Text.Json.Nodes;
using Skein.Core.Files;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>Carries a run's settings into its model folder: the tokens to stop at, and the chat template.</summary>
internal static class ChatSettings
{
    private const string EndTokens = "end_tokens", Template = "chat_template", StopTokens = "eos_token_id";

    /// <summary>Records the settings in a language model's description.</summary>
    public static ModelDescription AddTo(ModelDescription description, PreparedSequences prepared)
    {
        JsonObject fields = description.Preprocessing!.DeepClone().AsObject();
        fields[EndTokens] = Ids(prepared.EndTokens);
        if (prepared.TemplateSource is { } source) fields[Template] = source;
        else fields.Remove(Template);
        prepared.Saved.AddTo(fields);
        return description with { Preprocessing = fields };
    }

    /// <summary>Returns the settings of the run that trained a model; none for a folder from elsewhere.</summary>
    public static (int[] EndTokens, string? Template) Read(string folder)
    {
        (int[] endTokens, string? source) = Parse(FineTunedModel.ReadSettings(folder));
        if (source is null) return (endTokens, null);
        // The file also has the arguments of training.
        return (endTokens, PretrainedTokenizer.ReadTemplate(Path.Combine(folder, PretrainedTokenizer.TemplateFile)) ?? source);
    }

    /// <summary>Amends the base model's files, which have been copied into <paramref name="staged"/>.</summary>
    /// <param name="staged">The folder that is being written.</param>
    /// <param name="description">The model's description.</param>
    /// <param name="model">The base model.</param>
    public static void Write(string staged, ModelDescription description, PretrainedModel model)
    {
        var recorded = new SettingsFile(ModelFolder.DescriptionFile, description.Preprocessing ?? []);
        (int[] learned, string? source) = Parse(recorded);
        string path = Path.Combine(staged, GenerationConfig.Name);
        // An adapter's folder has no such file yet.
        if (learned.Length > 0 && model.SmallFiles.TryGetValue(GenerationConfig.Name, out byte[]? original))
        {
            DurableFile.Write(path, file => file.Write(original));
        }

        SettingsFile generation = SettingsFile.Read(path);
        int[] stops = GenerationConfig.StopTokens(generation, model.ConfigJson);
        if (learned.Except(stops).Any())
        {
            generation.Fields[StopTokens] = Ids(stops.Union(learned));
            // With this mark, transformers may derive the settings from config.json again.
            generation.Fields.Remove("_from_model_config");
            ModelWriter.WriteJson(generation.Path, generation.Fields);
        }

        source = SavedFormat.Parse(recorded).Template ?? source;
        if (source is not null) WriteTemplate(staged, source);
    }

    /// <summary>Gives an export, which has no description, the trained format of its language model.</summary>
    public static void Export(string staged, PretrainedModel model)
    {
        JsonObject fields = FineTunedModel.ReadSettings(model.Folder).Fields;
        if (fields.Count == 0 || model.Family == ModelFamily.Bert) return;
        if (PromptFormat.FindTemplate(model) is { } source && source != model.Tokenizer.ChatTemplate)
        {
            WriteTemplate(staged, source);
            new SavedFormat(source, Replaced: model.Tokenizer.ChatTemplate).AddTo(fields);
        }

        ModelWriter.WriteJson(Path.Combine(staged, FineTunedModel.ExportedSettings), fields);
    }

    private static void WriteTemplate(string staged, string source)
    {
        DurableFile.Write(Path.Combine(staged, PretrainedTokenizer.TemplateFile), file => file.Write(Encoding.UTF8.GetBytes(source)));
        SettingsFile tokenizer = SettingsFile.Read(Path.Combine(staged, PretrainedTokenizer.ConfigFile));
        if (tokenizer[Template] is null) return;
        tokenizer.Fields[Template] = source;
        ModelWriter.WriteJson(tokenizer.Path, tokenizer.Fields);
    }

    private static (int[] EndTokens, string? Template) Parse(SettingsFile recorded) =>
        (recorded.TokenIds(EndTokens) ?? [], recorded.Text(Template));

    private static JsonArray Ids(IEnumerable<int> tokens) => [.. tokens.Select(static id => (JsonNode)id)];
}
