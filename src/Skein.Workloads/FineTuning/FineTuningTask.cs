using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.FineTuning;

/// <summary>A task that starts from a Hugging Face folder, and writes a <see cref="FineTunedModel"/>.</summary>
internal abstract class FineTuningTask : LearningTask
{
    public override string Name => FineTuningWorkload.Name;

    public override IReadOnlyList<string> Files =>
        [PretrainedModel.ConfigFile, GenerationConfig.Name, AdapterWriter.FolderName, .. PretrainedTokenizer.Files];

    public override nn.Module<Tensor, Tensor>? Load(string folder, ModelDescription description)
    {
        if (FineTunedModel.BaseOf(description) is null) return null;
        var model = PretrainedModel.Open(folder);
        if (description.Task == ModelTasks.LanguageModel) return model.CreateLanguageModel();
        int outputs = Math.Max(1, description.Labels.Count);
        return model.NewModules(outputs).Count == 0
            ? model.CreateClassifier(outputs)
            : throw new InvalidDataException($"{folder} is damaged: its weights have no head for the {outputs} output(s) in model.json");
    }

    public override void Write(ModelToSave saved)
    {
        ModelDescription description = saved.Description;
        if (FineTunedModel.BaseOf(description) is not { } folder)
        {
            base.Write(saved);
            return;
        }

        using nn.Module withoutAdapters = nn.Identity();
        nn.Module model = saved.Model ?? withoutAdapters;
        var source = PretrainedModel.Open(folder);
        string[] labels = description.Task == ModelTasks.Regression ? [description.ReadTarget().Name] : [.. description.Labels];
        ModelWriter writer = Writer();
        ModelFiles.Write(saved.Folder, description.ToFields(), writer.Tensors(), null, AddSettings, saved.Obsolete);

        ModelWriter Writer() => new(source, model, new() { Labels = labels, State = saved.State() });

        void AddSettings(string staged)
        {
            writer.WriteSettings(staged);
            if (Lora.IsApplied(model)) new AdapterWriter(source, Writer()).Write(Path.Combine(staged, AdapterWriter.FolderName));
        }
    }

    // The adapters are gathered in a second pass.
    public override int CountStatePasses(ModelDescription description, nn.Module model) =>
        FineTunedModel.BaseOf(description) is not null && Lora.IsApplied(model) ? 2 : 1;

    /// <summary>Opens the job's pretrained model. A missing folder is reported as the user wrote it.</summary>
    protected static PretrainedModel Open(TaskOptions options) =>
        PretrainedModel.Open(Path.Exists(options.Pretrained) ? options.Pretrained : options.Get<string>("--model")!);

    protected static FineTuningOptions SettingsOf(TaskOptions options) => new()
    {
        Context = options.Get<int?>("--context"),
        ForLora = options.ValueOf("--lora") is not null,
        HasFixedLength = options.NeedsFixedShapes,
        DefersWeights = options.DefersWeights,
    };
}
