using System.Runtime.InteropServices;
using Skein.Core.Files;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>A task that starts from a Hugging Face folder, and writes a <see cref="FineTunedModel"/>.</summary>
internal abstract class FineTuningTask : LearningTask
{
    public override string? BaseOf(ModelDescription description) => FineTunedModel.BaseOf(description);

    public override nn.Module<Tensor, Tensor>? Load(string folder, ModelDescription description) =>
        Load(folder, description, deferWeights: false);

    public override nn.Module<Tensor, Tensor>? LoadDeferred(InitialModel saved) =>
        Load(saved.Folder, saved.Description, deferWeights: true);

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
        PretrainedModel source = PretrainedModel.SourceOf(model) ?? PretrainedModel.Open(folder);
        string[] labels = description.Task == ModelTasks.Regression ? [description.ReadTarget().Name] : [.. description.Labels];
        ModelWriter writer = Writer();
        // The small adapter comes first and stays outside, so that it survives a full disk or a kill while the merged weights are written.
        string? adapter = Lora.IsApplied(model) ? FreePathBeside(saved.Folder) : null;
        if (adapter is not null)
        {
            new AdapterWriter(source, Writer()).Write(adapter);
            ChatSettings.Write(adapter, description, source);
        }

        try
        {
            ModelFiles.Write(saved.Folder, description.ToFields(), writer.Tensors(), null, AddSettings, saved.Obsolete);
        }
        catch (Exception error) when (adapter is not null && error is IOException or UnauthorizedAccessException or ExternalException)
        {
            throw new IOException($"the merged model was not saved, but its adapter is in {adapter}: {error.Message}", error);
        }

        if (adapter is not null) Directory.Delete(adapter, recursive: true);

        ModelWriter Writer() => new(source, model, new() { Labels = labels, State = saved.State() });

        void AddSettings(string staged)
        {
            writer.WriteSettings(staged);
            foreach (string path in adapter is null ? [] : Directory.GetFiles(adapter))
            {
                using FileStream file = File.OpenRead(path);
                DurableFile.Write(Path.Combine(staged, AdapterWriter.FolderName, Path.GetFileName(path)), file);
            }

            ChatSettings.Write(staged, description, source);
        }
    }

    // The adapters are gathered in a pass of their own.
    public override int CountStatePasses(ModelDescription description, nn.Module model) =>
        FineTunedModel.BaseOf(description) is not null && Lora.IsApplied(model) ? 2 : 1;

    protected static TaskTraits TraitsOf(string summary) => new(FineTuningWorkload.Name, summary)
    {
        HasLargeModels = true,
        PrefersBFloat16 = true,
        DividesData = true,
        Files = [PretrainedModel.ConfigFile, GenerationConfig.Name, AdapterWriter.FolderName, .. PretrainedTokenizer.Files],
    };

    /// <summary>Opens the job's pretrained model. A missing folder is reported as the user wrote it.</summary>
    protected static PretrainedModel Open(TaskOptions options) =>
        PretrainedModel.Open(Path.Exists(options.Pretrained) ? options.Pretrained : options.Model!);

    protected static LanguageData DescribeData(TaskOptions options) => new(options.Data)
    {
        TestData = options.TestData,
        ValidationSplit = options.ValidationSplit,
        Seed = options.Seed,
        GroupColumn = options.GroupColumn,
        Table = options.Reading,
        ChatTemplateFile = options.ChatTemplate,
        IsPacked = options.Packing,
        Initial = options.Initial,
        Given = options.Given,
    };

    protected static FineTuningOptions SettingsOf(TaskOptions options) => new()
    {
        Context = options.Context,
        UsualContext = options.Resolved.Choose("context", FineTuningOptions.DefaultContext),
        ChecksExamples = options.ChecksExamples(),
        ForLora = options.Lora is not null,
        HasFixedLength = options.NeedsFixedShapes,
        DefersWeights = options.DefersWeights,
        Rules = options.Rules,
        Decisions = options.Decisions,
        Resolved = options.Resolved,
        Corpus = CorpusOptions.Of(options),
        WeightDtype = options.Precision == "bf16" ? WeightDtype.BFloat16
            : options.Lora is null ? WeightDtype.Float32
            : WeightDtype.AsStored,
    };

    private static nn.Module<Tensor, Tensor>? Load(string folder, ModelDescription description, bool deferWeights)
    {
        if (FineTunedModel.BaseOf(description) is null) return null;
        var model = PretrainedModel.Open(folder);
        if (description.Task == ModelTasks.LanguageModel) return model.CreateLanguageModel(deferWeights);
        int outputs = Math.Max(1, description.Labels.Count);
        return model.NewModules(outputs).Count == 0
            ? model.CreateClassifier(outputs, deferWeights)
            : throw new InvalidDataException(
                $"{folder} is damaged: its weights have no head for the {Plural.Count(outputs, "output")} in model.json");
    }

    // An adapter that an earlier run left there is kept.
    private static string FreePathBeside(string folder)
    {
        string first = $"{Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder))}-{AdapterWriter.FolderName}", path = first;
        for (int number = 2; Path.Exists(path); number++) path = $"{first}-{number}";
        return path;
    }
}
