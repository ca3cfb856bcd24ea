using System.Security.Cryptography;
using Skein.Collectives.Files;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Language;
using static TorchSharp.torch;

namespace Skein.Workloads;

/// <summary>
/// Writes and finds the folder that a finished run leaves: <c>model.safetensors</c> and <c>model.json</c>. <see cref="TrainedModel"/>
/// loads it.
/// </summary>
public static class ModelFolder
{
    /// <summary>The folder's name within a run directory.</summary>
    public const string Name = "model";

    /// <summary>The name of the file with the parameters and buffers.</summary>
    public const string WeightsFile = "model.safetensors";

    /// <summary>The name of the file with the <see cref="ModelDescription"/>.</summary>
    public const string DescriptionFile = "model.json";

    // Larger embedding tables are on parameter servers because no worker can hold them.
    private const long LargestRemoteTable = 64 << 20;

    /// <summary>Writes the folder for a model that this process holds completely.</summary>
    /// <inheritdoc cref="Write(string, ModelDescription, IEnumerable{ValueTuple{string, Tensor}})"/>
    public static void Write(string folder, ModelDescription description, nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        Write(folder, description, model.state_dict().Select(static entry => (entry.Key, entry.Value)));
    }

    /// <summary>
    /// Gathers a model from the ranks of any strategy and writes the folder. All ranks must call it. An embedding table of more than
    /// 64 Mi values stays on its parameter servers, and the folder then cannot be loaded.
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
        if (folder is null) foreach (var _ in strategy.FullState(model)) { }
        else Write(folder, description, strategy.FullState(model).Concat(RemoteTables(model)));
    }

    /// <summary>
    /// Writes the folder beside its final place and renames it, so that a reader never sees a partial model. An earlier model is replaced;
    /// other files in its folder are kept.
    /// </summary>
    /// <param name="folder">The folder itself, usually <c>RUN_DIR/model</c>.</param>
    /// <param name="description">The content of <c>model.json</c>.</param>
    /// <param name="state">The parameters and buffers by name, enumerated once.</param>
    /// <exception cref="IOException">The folder cannot be written, or holds another program's model; it is unchanged.</exception>
    public static void Write(string folder, ModelDescription description, IEnumerable<(string Name, Tensor Value)> state)
    {
        ArgumentNullException.ThrowIfNull(description);
        CheckReplaceable(folder);
        folder = Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder));
        if (new DirectoryInfo(folder).LinkTarget is not null) folder = Directory.ResolveLinkTarget(folder, true)!.FullName;
        string staged = $"{folder}.{Random.Shared.NextInt64()}.tmp";
        try
        {
            string weights = Path.Combine(staged, WeightsFile);
            Directory.CreateDirectory(staged);
            SafeTensors.Write(weights, state);
            if (description.PreprocessingKind == LanguageModel.PreprocessingKind) LanguageModel.WriteTokenizer(description, staged);
            byte[] json = (description with { WeightsSha256 = Sha256(weights) }).ToJson();
            DurableFile.Write(Path.Combine(staged, DescriptionFile), file => file.Write(json));
            Replace(folder, staged);
        }
        finally
        {
            if (Directory.Exists(staged)) Directory.Delete(staged, recursive: true);
        }
    }

    /// <summary>Throws if writing a model to <paramref name="folder"/> would overwrite something else. Call it before training.</summary>
    /// <exception cref="IOException">The path is a file, or holds the weights of a model that Skein did not write.</exception>
    public static void CheckReplaceable(string folder)
    {
        if (File.Exists(LocalPath.Checked(folder)))
        {
            throw new IOException($"{folder} is a file, but the trained model is saved in a folder of that name: move the file");
        }

        if (File.Exists(Path.Combine(folder, WeightsFile)) && !File.Exists(Path.Combine(folder, DescriptionFile)))
        {
            throw new IOException($"{folder} holds a model that Skein did not write: move it, or choose another run directory");
        }
    }

    /// <summary>Returns the model folder of a run directory, or <paramref name="path"/> itself if it is a model folder.</summary>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    public static string Find(string path)
    {
        LocalPath.Checked(path);
        if (File.Exists(path) && Path.GetFileName(path) is DescriptionFile or WeightsFile) path = Path.GetDirectoryName(Path.GetFullPath(path))!;
        foreach (string folder in (string[])[Path.Combine(path, Name), path])
        {
            if (File.Exists(Path.Combine(folder, DescriptionFile))) return folder;
        }

        string problem = File.Exists(path) ? "is a file, but a run directory or its model folder is expected"
            : !Directory.Exists(path) ? "does not exist: pass the run directory that skein train printed"
            : File.Exists(Path.Combine(path, "metrics.jsonl"))
                ? $"has no {Name}/{DescriptionFile}: the run has not finished, or an older version of Skein trained it"
                : $"is neither a run directory nor a Skein model folder: it has no {DescriptionFile}";
        throw new FileNotFoundException($"{path} {problem}");
    }

    /// <summary>Reads the description of the model in a run directory or model folder, without loading LibTorch.</summary>
    /// <exception cref="FileNotFoundException">There is no model.</exception>
    /// <exception cref="InvalidDataException">The file is damaged, of another format, or from a newer version of Skein.</exception>
    public static ModelDescription Describe(string path)
    {
        string file = Path.Combine(Find(path), DescriptionFile);
        return ModelDescription.Parse(BoundedFile.ReadAllBytes(file, ModelDescription.SizeLimit), file);
    }

    internal static string Sha256(string path)
    {
        using FileStream file = File.OpenRead(path);
        return Convert.ToHexStringLower(SHA256.HashData(file));
    }

    private static void Replace(string folder, string staged)
    {
        if (!Directory.Exists(folder))
        {
            Directory.Move(staged, folder);
            return;
        }

        string old = Path.ChangeExtension(staged, "old");
        Directory.Move(folder, old);
        Directory.Move(staged, folder);
        foreach (FileSystemInfo entry in new DirectoryInfo(old).GetFileSystemInfos())
        {
            string kept = Path.Combine(folder, entry.Name);
            if (!Path.Exists(kept) && entry.Name != LanguageModel.TokenizerFile) Directory.Move(entry.FullName, kept);
        }

        Directory.Delete(old, recursive: true);
    }

    // Under the names that the same model has with local embedding tables.
    private static IEnumerable<(string Name, Tensor Value)> RemoteTables(nn.Module model)
    {
        foreach ((string name, nn.Module module) in model.named_modules())
        {
            if (module is not RemoteEmbedding table || table.Spec.Rows * table.Spec.Dimension > LargestRemoteTable) continue;
            using Tensor rows = Pull(table);
            yield return ($"{name}.weight", rows);
        }

        static Tensor Pull(RemoteEmbedding table)
        {
            using var scope = NewDisposeScope();
            using var modes = TrainingModes.Evaluate(table);
            return cat([.. arange(table.Spec.Rows).split(1 << 16).Select(table.forward)]).MoveToOuterDisposeScope();
        }
    }
}
