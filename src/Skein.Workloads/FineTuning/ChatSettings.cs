using System.Text;
using System.Text.Json.Nodes;
using Skein.Collectives.Files;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>Carries a run's settings into its model folder: the tokens to stop at, and the user's chat template.</summary>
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
        return description with { Preprocessing = fields };
    }

    /// <summary>Returns the settings of the run that trained a model; none for a folder from elsewhere.</summary>
    public static (int[] EndTokens, string? Template) Read(string folder) => File.Exists(Path.Combine(folder, ModelFolder.DescriptionFile))
        ? Of(ModelDescription.Read(folder))
        : ([], null);

    /// <summary>Amends the base model's files, which have been copied into <paramref name="staged"/>.</summary>
    /// <param name="staged">The folder that is being written.</param>
    /// <param name="description">The model's description.</param>
    /// <param name="model">The base model.</param>
    public static void Write(string staged, ModelDescription description, PretrainedModel model)
    {
        (int[] learned, string? source) = Of(description);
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

        if (source is null) return;
        DurableFile.Write(Path.Combine(staged, PretrainedTokenizer.TemplateFile), file => file.Write(Encoding.UTF8.GetBytes(source)));
        SettingsFile tokenizer = SettingsFile.Read(Path.Combine(staged, PretrainedTokenizer.ConfigFile));
        if (tokenizer[Template] is null) return;
        tokenizer.Fields[Template] = source;
        ModelWriter.WriteJson(tokenizer.Path, tokenizer.Fields);
    }

    private static (int[] EndTokens, string? Template) Of(ModelDescription description)
    {
        var recorded = new SettingsFile(ModelFolder.DescriptionFile, description.Preprocessing ?? []);
        return (recorded.TokenIds(EndTokens) ?? [], recorded.Text(Template));
    }

    private static JsonArray Ids(IEnumerable<int> tokens) => [.. tokens.Select(static id => (JsonNode)id)];
}
