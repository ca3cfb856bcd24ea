using System.Security.Cryptography;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Files;
using Skein.Core.Platform;
using Skein.Core.Runs;
using Skein.Core.Units;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>Writes the files of a model folder. Programs use <c>ModelFolder</c> in Skein.Workloads, which knows the description.</summary>
internal static class ModelFiles
{
    private const string BackupExtension = "old";

    private static readonly JsonSerializerOptions Indented = new() { WriteIndented = true };

    /// <summary>
    /// Writes the model to a temporary folder and renames that, so that a reader never sees a partial model. An earlier model is replaced;
    /// other files in its folder are kept.
    /// </summary>
    /// <param name="folder">The model folder.</param>
    /// <param name="description">The fields of the description, to which the format and the weights' checksum are added.</param>
    /// <param name="state">The parameters and buffers by name, enumerated once.</param>
    /// <param name="model">The model whose remote embedding tables are streamed into the file too; null for none.</param>
    /// <param name="addFiles">Writes further files into the folder that it receives.</param>
    /// <param name="obsolete">The names of further files that belong to an earlier model.</param>
    /// <exception cref="IOException">The folder cannot be written, or holds another program's model; it is unchanged.</exception>
    public static void Write(
        string folder, JsonObject description, IEnumerable<(string Name, Tensor Value)> state, nn.Module? model = null,
        Action<string>? addFiles = null, params string[] obsolete)
    {
        Stage(folder, obsolete, staged =>
        {
            string weights = Path.Combine(staged, RunFiles.ModelWeights);
            WriteWeights(weights, state, model is null ? [] : RemoteEmbedding.FindAll(model));
            addFiles?.Invoke(staged);
            description["weights_sha256"] = Sha256(weights);
            DurableFile.Write(Path.Combine(staged, RunFiles.ModelDescription), file => file.Write(Serialize(description)));
        });
    }

    /// <summary>Replaces a model as <see cref="Write"/> does, by the files that an action writes into an empty folder.</summary>
    internal static void Stage(string folder, string[] obsolete, Action<string> fill)
    {
        CheckReplaceable(folder);
        folder = Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder));
        if (new DirectoryInfo(folder).LinkTarget is not null) folder = Directory.ResolveLinkTarget(folder, true)!.FullName;
        if (FindBackup(folder) is { } earlier) SystemFiles.Current.MoveDirectory(earlier, folder);
        AbandonedFiles.DeleteBeside(folder);
        AbandonedFiles.DeleteBeside(folder, BackupExtension, backup => IsSpent(backup, folder));
        string staged = $"{folder}.{Random.Shared.NextInt64()}.tmp";
        try
        {
            Directory.CreateDirectory(staged);
            fill(staged);
            Replace(folder, staged, obsolete);
        }
        finally
        {
            if (Directory.Exists(staged)) SystemFiles.Current.DiscardDirectory(staged);
        }
    }

    /// <summary>Adds the format's name and version to a description, and returns it in UTF-8.</summary>
    public static byte[] Serialize(JsonObject description)
    {
        description.Insert(0, "format", StoredFormat.Model.Name);
        description.Insert(1, "version", StoredFormat.Model.Version);
        return JsonSerializer.SerializeToUtf8Bytes(description, Indented);
    }

    /// <summary>Throws if writing a model to <paramref name="folder"/> would overwrite something else. Call it before training.</summary>
    /// <exception cref="IOException">The path is a file, or holds the weights of a model that Skein did not write.</exception>
    public static void CheckReplaceable(string folder)
    {
        if (File.Exists(LocalPath.Checked(folder)))
        {
            throw new IOException($"{folder} is a file, but the trained model is saved in a folder of that name: move the file");
        }

        if (File.Exists(Path.Combine(folder, RunFiles.ModelWeights)) && !File.Exists(Path.Combine(folder, RunFiles.ModelDescription)))
        {
            throw new IOException($"{folder} holds a model that Skein did not write: move it, or choose another run directory");
        }
    }

    /// <summary>Returns a file's SHA-256 in hexadecimal.</summary>
    public static string Sha256(string path)
    {
        using FileStream file = File.OpenRead(path);
        return Convert.ToHexStringLower(SHA256.HashData(file));
    }

    /// <summary>Returns the model of a process that died between the two renames of a replacement; null if there is none.</summary>
    internal static string? FindBackup(string folder)
    {
        var parent = new DirectoryInfo(Path.GetDirectoryName(Path.GetFullPath(folder)) ?? folder);
        if (Path.Exists(folder) || !parent.Exists) return null;
        return parent.EnumerateDirectories($"{Path.GetFileName(folder)}.*.{BackupExtension}")
            .Select(static backup => new FileInfo(Path.Combine(backup.FullName, RunFiles.ModelDescription)))
            .Where(static description => description.Exists)
            .MaxBy(static description => description.LastWriteTimeUtc)?.DirectoryName;
    }

    // A process that died just after a replacement may not have moved the user's files over yet.
    private static bool IsSpent(FileSystemInfo backup, string folder) =>
        backup is DirectoryInfo old && old.GetFileSystemInfos().All(entry => Path.Exists(Path.Combine(folder, entry.Name)));

    private static void WriteWeights(
        string path, IEnumerable<(string Name, Tensor Value)> state, (string Name, RemoteEmbedding Table)[] tables)
    {
        using var writer = new SafeTensorsWriter(path);
        List<SafeTensor> tensors = writer.Stage(state.Where(entry => !tables.Any(table => table.Name == entry.Name)));
        foreach ((string name, RemoteEmbedding table) in tables)
        {
            tensors.Add(writer.Defer(name, [table.Spec.Rows, table.Spec.Dimension], table.WriteRows));
        }

        // Servers store only the rows that were trained, so a table may be larger than any disk.
        long bytes = tensors.Sum(static tensor => tensor.End - tensor.Begin);
        long free = tables.Length > 0 ? SystemFiles.Current.FreeBytes(Path.GetDirectoryName(path)!) : 0;
        if (free > 0 && free < bytes)
        {
            throw new IOException(
                $"the model with its embedding tables takes {Quantity.FormatBytes(bytes)}, but its disk has {Quantity.FormatBytes(free)} "
                + "free: choose a run directory on a larger disk");
        }

        writer.WriteFile(path, tensors);
    }

    /// <summary>Swaps the staged folder in, and moves over the earlier folder's files that are not part of the old model.</summary>
    private static void Replace(string folder, string staged, string[] obsolete)
    {
        if (!Directory.Exists(folder))
        {
            SystemFiles.Current.MoveDirectory(staged, folder);
            return;
        }

        string old = Path.ChangeExtension(staged, BackupExtension);
        SystemFiles.Current.MoveDirectory(folder, old);
        try
        {
            SystemFiles.Current.MoveDirectory(staged, folder);
        }
        catch when (!Directory.Exists(folder))
        {
            SystemFiles.Current.MoveDirectory(old, folder);
            throw;
        }

        foreach (FileSystemInfo entry in new DirectoryInfo(old).GetFileSystemInfos())
        {
            string destination = Path.Combine(folder, entry.Name);
            if (!Path.Exists(destination) && !obsolete.Contains(entry.Name)) Directory.Move(entry.FullName, destination);
        }

        SystemFiles.Current.DiscardDirectory(old);
    }
}
