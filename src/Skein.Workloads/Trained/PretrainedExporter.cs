using Skein.Core.Files;
using Skein.Training.Checkpointing;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained;

/// <summary>
/// Exports the result of a fine-tuning run, which <see cref="PretrainedModel.Find"/> opens, for transformers or peft. The output appears
/// atomically, in a new or empty folder or in place of an earlier export. One tensor at a time is in memory.
/// </summary>
internal static class PretrainedExporter
{
    /// <summary>Writes a folder that <c>from_pretrained</c> loads: merged weights, configuration, labels and tokenizer.</summary>
    /// <param name="model">The model to export.</param>
    /// <param name="folder">The output folder.</param>
    /// <param name="dtype">See <see cref="PretrainedSaveOptions.Dtype"/>.</param>
    /// <exception cref="InvalidDataException">The model is a BERT encoder without a head, or its files are damaged.</exception>
    /// <exception cref="ArgumentException">A weight does not fit the dtype.</exception>
    /// <exception cref="IOException">The folder holds other files, or cannot be written; it is unchanged.</exception>
    public static void ExportModel(PretrainedModel model, string folder, ScalarType dtype = ScalarType.Float32)
    {
        bool isBert = model.Family == ModelFamily.Bert;
        if (isBert && (model.Labels.Count == 0 || model.NewModules(model.Labels.Count).Count > 0))
        {
            throw new InvalidDataException($"{model.Folder} holds BERT without a classifier head: fine-tune it with skein train first");
        }

        IReadOnlyList<MappedModule> modules = model.Modules(isBert ? model.ShapeFor(model.Labels.Count) : model.Config.Shape);
        using nn.Module withoutAdapters = nn.Identity();
        var writer = new ModelWriter(model, withoutAdapters, new() { Dtype = dtype, State = model.Weights.State(modules) });
        writer.Write(folder, staged => ChatSettings.Export(staged, model));
    }

    /// <summary>Writes a folder that <c>PeftModel.from_pretrained</c> loads onto the run's base model.</summary>
    /// <param name="model">The model of a run that trained LoRA adapters.</param>
    /// <param name="folder">The output folder.</param>
    /// <exception cref="InvalidDataException">The run has no adapters, or their file is damaged.</exception>
    /// <exception cref="IOException">The folder holds other files, or cannot be written; it is unchanged.</exception>
    public static void ExportAdapter(PretrainedModel model, string folder)
    {
        string adapter = Path.Combine(model.Folder, AdapterWriter.FolderName);
        if (!File.Exists(Path.Combine(adapter, AdapterWriter.WeightsFile)) || !File.Exists(Path.Combine(adapter, AdapterWriter.ConfigFile)))
        {
            throw new InvalidDataException($"{model.Folder} has no LoRA adapters: train with --lora RANK, or export the whole model");
        }

        SafeTensors.List(Path.Combine(adapter, AdapterWriter.WeightsFile));
        ExportFolder.Write(folder, model.Folder, staged =>
        {
            foreach (string path in Directory.GetFiles(adapter).Where(static path => !Path.GetFileName(path).StartsWith('.')))
            {
                using FileStream file = File.OpenRead(path);
                DurableFile.Write(Path.Combine(staged, Path.GetFileName(path)), file);
            }

            ChatSettings.Export(staged, model);
        });
    }
}
