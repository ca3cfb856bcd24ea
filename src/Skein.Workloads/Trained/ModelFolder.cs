using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Trained;
using Skein.Workloads.Trained.Checkpoints;

namespace Skein.Workloads;

/// <summary>
/// Writes and finds the folder that a finished run leaves: <c>model.safetensors</c> and <c>model.json</c>. <see cref="TrainedModel"/>
/// loads it.
/// </summary>
public static class ModelFolder
{
    /// <summary>The folder's name within a run directory.</summary>
    public const string Name = RunFiles.ModelFolder;

    /// <summary>The name of the file with the parameters and buffers.</summary>
    public const string WeightsFile = RunFiles.ModelWeights;

    /// <summary>The name of the file with the <see cref="ModelDescription"/>.</summary>
    public const string DescriptionFile = RunFiles.ModelDescription;

    /// <summary>Writes the folder for a model that this process holds completely. LoRA adapters are saved merged.</summary>
    /// <inheritdoc cref="Write(string, ModelDescription, IEnumerable{ValueTuple{string, Tensor}})"/>
    public static void Write(string folder, ModelDescription description, nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        Save(folder, description, model, () => model.state_dict().Select(static entry => (entry.Key, entry.Value)));
    }

    /// <summary>
    /// Gathers a model from the ranks of any strategy and writes the folder. All ranks must call it. Embedding tables on parameter
    /// servers are streamed into the file, so they may be larger than this process's memory.
    /// </summary>
    /// <param name="folder">The folder on the one rank that writes it, and null on the others.</param>
    /// <param name="description">The content of <c>model.json</c>.</param>
    /// <param name="model">The trained model.</param>
    /// <param name="strategy">The strategy that is attached to the model.</param>
    /// <exception cref="IOException">The folder cannot be written; an earlier model is kept.</exception>
    public static void Write(string? folder, ModelDescription description, nn.Module model, Strategy strategy)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(strategy);
        ArgumentNullException.ThrowIfNull(description);
        if (folder is not null)
        {
            Save(folder, description, model, () => strategy.StateOfRanks(model));
            return;
        }

        int passes = TaskRegistry.Of(description).CountStatePasses(description, model);
        foreach (var _ in Enumerable.Range(0, passes).SelectMany(_ => strategy.StateOfRanks(model))) { }
    }

    /// <summary>
    /// Writes the folder beside its final place and renames it, so that a reader never sees a partial model. An earlier model is replaced;
    /// other files in its folder are kept.
    /// </summary>
    /// <param name="folder">The folder itself, usually <c>RUN_DIR/model</c>.</param>
    /// <param name="description">The content of <c>model.json</c>.</param>
    /// <param name="state">The parameters and buffers by name, enumerated once.</param>
    /// <exception cref="IOException">The folder cannot be written, or holds another program's model; it is unchanged.</exception>
    public static void Write(string folder, ModelDescription description, IEnumerable<(string Name, Tensor Value)> state) =>
        Save(folder, description, null, () => state);

    /// <summary>Throws if writing a model to <paramref name="folder"/> would overwrite something else. Call it before training.</summary>
    /// <exception cref="IOException">The path is a file, or holds the weights of a model that Skein did not write.</exception>
    public static void CheckReplaceable(string folder) => ModelFiles.CheckReplaceable(folder);

    /// <summary>Returns the model folder of a run directory or of a study's best trial. A model folder is returned unchanged.</summary>
    /// <remarks>
    /// A network's checkpoint, such as <c>RUN/checkpoints/step-00000020</c>, is assembled into a folder in the user's cache, which loads
    /// LibTorch. Its job may still be running.
    /// </remarks>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The checkpoint is missing or damaged, or holds no whole network.</exception>
    public static string Find(string path)
    {
        path = LocalPath.Checked(StudyFiles.ResolveBestTrial(LocalPath.Checked(path)), "the best trial");
        if (File.Exists(path) && Path.GetFileName(path) is DescriptionFile or WeightsFile)
        {
            path = Path.GetDirectoryName(Path.GetFullPath(path))!;
        }

        if (RunFiles.HasPreviousModel(path) && NoticeLog.Current is not null)
        {
            NoticeLog.Raise(NoticeCode.PreviousModel, $"the last training in {path} has not finished, so this is the model from before it");
        }

        foreach (string folder in (string[])[Path.Combine(path, Name), path])
        {
            if (File.Exists(Path.Combine(folder, DescriptionFile))) return folder;
        }

        if (CheckpointModel.IsAt(path)) return CheckpointModel.Find(new CheckpointSource(path));
        string expected = Path.Exists(path) ? Path.Combine(path, Name) : Path.TrimEndingDirectorySeparator(path);
        if (ModelFiles.FindBackup(expected) is { } aside) return aside;
        string problem = File.Exists(path) ? "is a file, but a run directory or its model folder is expected"
            : !Directory.Exists(path) ? "does not exist: pass the run directory that skein train printed"
            : File.Exists(Path.Combine(path, Pretrained.AdapterWriter.ConfigFile))
                ? "holds an adapter only: pass the directory of the run that trained it, or merge it into its base model with peft's "
                    + "merge_and_unload and fine-tune the result with --model"
            : File.Exists(Path.Combine(path, RunFiles.Metrics))
                ? $"has no {Name}/{DescriptionFile}: the run has not finished, or an older version of Skein trained it"
                    + SuggestCheckpoint(path)
                : $"is neither a run directory nor a Skein model folder: it has no {DescriptionFile}";
        throw new FileNotFoundException($"{path} {problem}");
    }

    /// <summary>Reads the description of the model in a run directory or model folder, without loading LibTorch.</summary>
    /// <exception cref="FileNotFoundException">There is no model.</exception>
    /// <exception cref="InvalidDataException">The file is damaged, of another format, or from a newer version of Skein.</exception>
    public static ModelDescription Describe(string path) => ModelDescription.Read(Find(path));

    /// <summary>Moves the files of a written model into another folder, and replaces a model there as a write does.</summary>
    internal static void Move(string source, string folder) =>
        ModelFiles.Stage(folder, FilesOfEarlierModel(folder), staged => MoveFiles(source, staged));

    // File by file, because the destination may be a link to another disk.
    private static void MoveFiles(string source, string destination)
    {
        foreach (string file in Directory.GetFiles(source, "*", SearchOption.AllDirectories))
        {
            string target = Path.Combine(destination, Path.GetRelativePath(source, file));
            Directory.CreateDirectory(Path.GetDirectoryName(target)!);
            File.Move(file, target);
        }
    }

    private static string SuggestCheckpoint(string run)
    {
        string checkpoints = Path.Combine(run, RunFiles.CheckpointFolder);
        CheckpointIndex? latest = new CheckpointFolder(new FolderStorage(checkpoints)).FindLatestIntact(static _ => { });
        if (latest?.ModelOutline is null) return "";
        return $"; to try it now, pass {Path.Combine(checkpoints, CheckpointFolder.NameOf(latest.Step))}";
    }

    private static void Save(string folder, ModelDescription description, nn.Module? model, Func<IEnumerable<(string, Tensor)>> state)
    {
        ArgumentNullException.ThrowIfNull(description);
        TaskRegistry.Of(description).Write(new(folder, description, model, state, FilesOfEarlierModel(folder)));
    }

    private static string[] FilesOfEarlierModel(string folder)
    {
        try
        {
            return [.. TaskRegistry.Of(Describe(folder)).Traits.Files];
        }
        catch (Exception error) when (error is FileNotFoundException or InvalidDataException or NotSupportedException)
        {
            return [];
        }
    }
}
