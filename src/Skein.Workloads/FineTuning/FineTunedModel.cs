using System.Text.Json.Nodes;
using Skein.Data.Prediction;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// The model folder of a fine-tuning run. It is also a Hugging Face folder, with merged float32 weights under transformers' names, so
/// that <see cref="PretrainedModel.Open"/> and <c>from_pretrained</c> load it without the base model.
/// </summary>
internal static class FineTunedModel
{
    /// <summary>The subfolder with the LoRA adapters in peft's format, if the run trained any.</summary>
    public const string AdapterFolder = "adapter";

    private const string BaseModel = "base_model";

    public static bool Is(ModelDescription description) =>
        description.Architecture is { Workload: FineTuningWorkload.Name, Options: { } options } && options[BaseModel] is not null;

    /// <summary>Describes a language model that was trained on data of the given format.</summary>
    public static ModelDescription Describe(PretrainedModel model, int context, string format) => new()
    {
        Architecture = ArchitectureOf(model),
        Task = ModelTasks.LanguageModel,
        Preprocessing = new() { ["kind"] = FineTuningWorkload.Name, ["context"] = context, ["data"] = format },
        Input = new("int64", [context]),
    };

    /// <summary>Describes a classifier.</summary>
    public static ModelDescription Describe(PretrainedModel model, int context, string column, Target target) => new ModelDescription
    {
        Architecture = ArchitectureOf(model),
        Task = target.IsClassification ? ModelTasks.Classification : ModelTasks.Regression,
        Preprocessing = new TextPreprocessing(column, context, ModelFiles.Sha256(Path.Combine(model.Folder, TokenizerFile.Name))).ToJson(),
        Labels = target.Labels,
        Input = new("int64", [3, context]),
    }.WithTarget(target);

    public static nn.Module<Tensor, Tensor> Load(string folder, ModelDescription description)
    {
        var model = PretrainedModel.Open(folder);
        if (description.Task == ModelTasks.LanguageModel) return model.CreateLanguageModel();
        int outputs = Math.Max(1, description.Labels.Count);
        return model.NewModules(outputs).Count == 0
            ? model.CreateClassifier(outputs)
            : throw new InvalidDataException($"{folder} is damaged: its weights have no head for the {outputs} output(s) in model.json");
    }

    /// <summary>Returns the files of an earlier fine-tuned model in a folder, which a new model must not inherit.</summary>
    public static string[] FilesIn(string folder)
    {
        try
        {
            return Is(ModelFolder.Describe(folder))
                ? [PretrainedModel.ConfigFile, GenerationConfig.Name, AdapterFolder, .. PretrainedTokenizer.Files]
                : [];
        }
        catch (Exception error) when (error is FileNotFoundException or InvalidDataException)
        {
            return [];
        }
    }

    /// <summary>Writes the folder.</summary>
    /// <param name="folder">The model folder.</param>
    /// <param name="description">Names the base model.</param>
    /// <param name="model">The trained model.</param>
    /// <param name="state">Returns its state; called a second time if the model has adapters.</param>
    public static void Write(
        string folder, ModelDescription description, nn.Module model, Func<IEnumerable<(string Name, Tensor Value)>> state)
    {
        var source = PretrainedModel.Open(description.Architecture.Options![BaseModel]!.ToString());
        string[] labels = description.Task == ModelTasks.Regression ? [description.ReadTarget().Name] : [.. description.Labels];
        ModelWriter writer = Writer();
        ModelFiles.Write(folder, description.ToFields(), writer.Tensors(), null, AddFiles, FilesIn(folder));

        ModelWriter Writer() => new(source, model, new() { Labels = labels, State = state() });

        void AddFiles(string staged)
        {
            writer.WriteSettings(staged);
            if (Lora.IsApplied(model)) new AdapterWriter(source, Writer()).Write(Path.Combine(staged, AdapterFolder));
        }
    }

    private static ModelArchitecture ArchitectureOf(PretrainedModel model) =>
        new(FineTuningWorkload.Name, model.ModelType, new JsonObject { [BaseModel] = model.Folder });
}
