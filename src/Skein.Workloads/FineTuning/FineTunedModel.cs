using System.Security.Cryptography;
using System.Text.Json.Nodes;
using Skein.Preprocessing.Csv;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Texts;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// The model folder of a fine-tuning run. It is also a Hugging Face folder, with merged float32 weights under transformers' names, so
/// that <see cref="PretrainedModel.Open"/> and <c>from_pretrained</c> load it without the base model.
/// </summary>
/// <remarks>
/// In the preprocessing, <c>data</c> is <c>text</c>, <c>documents</c>, <c>completions</c>, <c>instructions</c> or <c>chat</c>.
/// <c>chat_template</c> replaces the model's template. <c>saved_chat_template</c> is the folder's template, <c>replaced_chat_template</c>
/// is the one before plain prompts, and <c>reasoning</c> marks answers with reasoning.
/// </remarks>
internal static class FineTunedModel
{
    /// <summary>The file in which an export keeps the <see cref="ModelDescription.Preprocessing"/> of its run.</summary>
    public const string ExportedSettings = "prompt_format.json";

    private const string BaseModel = "base_model", DataFormat = "data", Unchanged = "unchanged";

    /// <summary>Returns the <see cref="PretrainedModel.Folder"/> that training started from; null for a model of another kind.</summary>
    public static string? BaseOf(ModelDescription description) =>
        description.Architecture.Workload is FineTuningWorkload.Name or ModelTasks.LanguageModel
            ? description.Architecture.Options?[BaseModel]?.ToString()
            : null;

    /// <summary>Returns the format of the data that a language model was last trained on; null for a folder from elsewhere.</summary>
    public static string? ReadDataFormat(string folder) => ReadSettings(folder)[DataFormat]?.ToString();

    /// <summary>Returns whether a language model has the weights that its fine-tune started from.</summary>
    public static bool IsUnchanged(string folder) => ReadSettings(folder)[Unchanged] is not null;

    /// <summary>Amends the description of a language model whose starting weights are saved. They have learned no new format.</summary>
    /// <param name="description">The description of the trained model.</param>
    /// <param name="format">The <see cref="ReadDataFormat"/> of the starting model.</param>
    public static ModelDescription MarkUnchanged(ModelDescription description, string? format)
    {
        JsonObject fields = description.Preprocessing!.DeepClone().AsObject();
        fields[Unchanged] = true;
        if (format is null) fields.Remove(DataFormat);
        else fields[DataFormat] = format;
        return description with { Preprocessing = fields };
    }

    /// <summary>Describes a language model that was trained on data of the given format.</summary>
    public static ModelDescription Describe(PretrainedModel model, int context, string format) => new()
    {
        Architecture = ArchitectureOf(model),
        Task = ModelTasks.LanguageModel,
        Preprocessing = new() { ["kind"] = FineTuningWorkload.Name, ["context"] = context, [DataFormat] = format },
        Input = new("int64", [context]),
    };

    /// <summary>Describes a classifier.</summary>
    public static ModelDescription Describe(
        PretrainedModel model, int context, string column, Target target, TableReading? reading = null) => new ModelDescription
        {
            Architecture = ArchitectureOf(model),
            Task = target.IsClassification ? ModelTasks.Classification : ModelTasks.Regression,
            Preprocessing = new TextPreprocessing(column, context, TokenizerChecksum(model)) { Reading = reading }.ToJson(),
            Labels = target.Labels,
            Input = new("int64", [3, context]),
        }.WithTarget(target);

    /// <summary>Returns the settings that a run has recorded in a model folder or an export; none for a folder from elsewhere.</summary>
    public static SettingsFile ReadSettings(string folder)
    {
        string description = Path.Combine(folder, ModelFolder.DescriptionFile);
        return File.Exists(description)
            ? new(description, ModelDescription.Read(folder).Preprocessing ?? [])
            : SettingsFile.Read(Path.Combine(folder, ExportedSettings));
    }

    public static string TokenizerChecksum(PretrainedModel model) => model.SmallFiles.TryGetValue(TokenizerFile.Name, out byte[]? content)
        ? Convert.ToHexStringLower(SHA256.HashData(content))
        : throw new FileNotFoundException($"{model.Folder} has no {TokenizerFile.Name}, which a classifier needs");

    private static ModelArchitecture ArchitectureOf(PretrainedModel model) =>
        new(FineTuningWorkload.Name, model.ModelType, new JsonObject { [BaseModel] = model.Folder });
}
