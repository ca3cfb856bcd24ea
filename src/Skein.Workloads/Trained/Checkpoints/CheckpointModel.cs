using System.Text;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.LibTorch;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Checkpoints;

/// <summary>
/// Assembles a network's checkpoint into an ordinary model folder, so that nothing else needs to know about checkpoints. It only reads the
/// checkpoint and takes no lock there, so a running job does not notice.
/// </summary>
/// <remarks>
/// The ranks of local SGD and gossip are averaged. The model is not calibrated: an anomaly threshold assumes Gaussian data, and the input
/// ranges of quantization-aware training are not used. From a bucket, only the weights are downloaded. The checkpoint holds its tokenizer
/// and preprocessing, but LoRA adapters need their base model at its original path. <c>ModelFolder.Find</c> returns the assembled folder.
/// These checkpoints are refused: those of models other than networks, of folds or of a program's own trainer; those without an outline;
/// those with embedding tables on parameter servers; and LoRA adapters whose base is not a Hugging Face folder.
/// </remarks>
internal static class CheckpointModel
{
    /// <summary>Returns whether a local path names a checkpoint, which may be incomplete or deleted.</summary>
    public static bool IsAt(string path)
    {
        bool isRunOrModel = HasFile(ModelFolder.DescriptionFile) || HasFile(PretrainedModel.ConfigFile) || HasFile(RunFiles.Job);
        if (isRunOrModel) return false;
        string name = Path.GetFileName(Path.TrimEndingDirectorySeparator(path));
        return CheckpointFolder.StepOf(name) is not null || HasFile(CheckpointIndex.FileName);

        bool HasFile(string file) => File.Exists(Path.Combine(path, file));
    }

    /// <summary>Returns the folder with a checkpoint's model. The first call assembles it, and loads LibTorch.</summary>
    /// <exception cref="InvalidDataException">The checkpoint is missing or damaged, or holds no whole network.</exception>
    public static string Find(CheckpointSource source)
    {
        string name = source.ToString();
        bool isDeleted = !source.Storage.Files(Path.GetFileName(name)).ContainsKey(CheckpointIndex.FileName);
        // A job that has started from a checkpoint must outlive its rotation.
        if (isDeleted && AssembledModels.FindLast(name) is { } earlier) return earlier;
        Checkpoint checkpoint = source.Open();
        return AssembledModels.GetOrAdd(name, checkpoint.Index.Write(), run => Assemble(checkpoint, run));
    }

    /// <summary>Tells the user how the model of a checkpoint differs from that of a finished run.</summary>
    public static void NoteUncalibrated(ModelDescription description)
    {
        if (description.CheckpointStep is not { } step) return;
        string subject = $"the checkpoint of step {step} is not calibrated";
        if (description.Task == ModelTasks.Anomaly)
        {
            NoticeLog.Raise(NoticeCode.AssumedThreshold, $"{subject}, so its threshold assumes Gaussian data: rely only on its scores");
        }
        else if (description.Task is ModelTasks.Classification or ModelTasks.Regression or ModelTasks.Detection)
        {
            NoticeLog.Raise(NoticeCode.ModelChoice, $"{subject}: thresholds and prediction intervals are fitted when a run finishes");
        }
    }

    private static void Assemble(Checkpoint checkpoint, string run)
    {
        var outline = ModelOutline.Read(checkpoint);
        LearningTask task = TaskRegistry.Of(outline.Description!);
        ModelDescription description = task.AssumeCalibration(outline.Description!) with { CheckpointStep = checkpoint.Index.Step };
        string folder = Path.Combine(run, ModelFolder.Name);
        NativeLibTorch.Load();
        DurableFile.Write(Path.Combine(run, RunFiles.Job), file => file.Write(Encoding.UTF8.GetBytes(outline.Job)));
        try
        {
            if (outline.Adapters is { } adapters)
            {
                WriteMerged(folder, description, checkpoint, adapters);
                return;
            }

            using nn.Module? empty = outline.Config is { } config
                ? PretrainedModel.CreateEmptyModule(checkpoint.Name, config, outline.Files)
                : null;
            task.Write(new(folder, description, empty, () => ReadWeights(checkpoint), Obsolete: []));
        }
        catch (Exception error) when (error is FileNotFoundException or DirectoryNotFoundException)
        {
            throw new InvalidDataException($"{checkpoint.Name} was deleted while it was being read: pass a later checkpoint", error);
        }
        catch (ArgumentException error)
        {
            throw new InvalidDataException($"{checkpoint.Name} cannot be used as a model: {error.Message}", error);
        }
    }

    // One tensor at a time, so that a model of any size fits into memory.
    private static IEnumerable<(string Name, Tensor Value)> ReadWeights(Checkpoint checkpoint)
    {
        foreach ((string name, Tensor value) in checkpoint.ReadModel())
        {
            using (value) yield return (name, value);
        }
    }

    private static void WriteMerged(string folder, ModelDescription description, Checkpoint checkpoint, AdapterOutline adapters)
    {
        if (!PretrainedModel.IsFolder(adapters.Base))
        {
            throw new InvalidDataException($"{checkpoint.Name} holds only LoRA adapters: put their base model back at {adapters.Base}");
        }

        using nn.Module model = TrainedModel.KeepingGenerator(() => LoadBase(adapters, description));
        Lora.Apply(model, adapters.Options with { TrainableTokens = adapters.Tokens });
        using var strategy = new SingleProcess();
        strategy.Attach(model);
        using var noGradient = no_grad();
        if (strategy.FrozenBase!.DifferenceFrom(checkpoint.State) is { } difference)
        {
            throw new InvalidDataException($"{checkpoint.Name} does not match {adapters.Base}: {difference}");
        }

        Dictionary<string, Tensor> trained = Lora.AdapterState(model).ToDictionary();
        foreach ((string name, Tensor value) in ReadWeights(checkpoint))
        {
            if (trained.TryGetValue(name, out Tensor? target)) target.copy_(value);
        }

        ModelFolder.Write(folder, description, model, strategy);
    }

    private static nn.Module<Tensor, Tensor> LoadBase(AdapterOutline adapters, ModelDescription description)
    {
        PretrainedModel source = PretrainedModel.Open(adapters.Base).ExtendContext(adapters.Context);
        if (description.Task == ModelTasks.LanguageModel)
        {
            return source.LoadLanguageModel(adapters.IsBFloat16 ? WeightDtype.BFloat16 : WeightDtype.AsStored);
        }

        int outputs = Math.Max(1, description.Labels.Count);
        WeightDtype dtype = adapters.IsBFloat16 ? WeightDtype.BFloat16 : WeightDtype.Float32;
        return source.Create(source.ShapeFor(outputs), deferWeights: false, dtype);
    }
}
