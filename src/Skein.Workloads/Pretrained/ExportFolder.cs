using System.Text;
using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Workloads.Pretrained;

/// <summary>Writes a folder atomically. It replaces only an earlier export, known by a hidden list of its files.</summary>
internal static class ExportFolder
{
    private const string Manifest = ".skein-export";

    /// <summary>Returns the absolute path that <see cref="Write"/> would fill.</summary>
    /// <param name="folder">The destination.</param>
    /// <param name="source">The folder of the base model, which must survive.</param>
    /// <exception cref="IOException">Writing would destroy other files.</exception>
    public static string Check(string folder, string source)
    {
        ArgumentException.ThrowIfNullOrEmpty(folder);
        string path = LocalPath.Resolve(LocalPath.Checked(folder));
        if (File.Exists(path)) throw new IOException($"{folder} is a file, but the model is written as a folder: choose another name");
        if (LocalPath.IsSame(path, source))
        {
            throw new IOException($"{folder} holds the model that is being exported: choose another folder");
        }

        if (!Directory.Exists(path)) return path;

        string manifest = Path.Combine(path, Manifest);
        HashSet<string> own = File.Exists(manifest) ? [Manifest, .. BoundedFile.ReadLines(manifest)] : [];
        return new DirectoryInfo(path).EnumerateFileSystemInfos()
            .FirstOrDefault(entry => entry is not FileInfo || !own.Contains(entry.Name)) is { } other
            ? throw new IOException($"{folder} holds {other.Name}, which is not from an earlier export: choose a new or empty folder")
            : path;
    }

    /// <summary>Lets <paramref name="fill"/> write into a temporary folder, and renames that.</summary>
    /// <inheritdoc cref="Check" path="/exception"/>
    public static void Write(string folder, string source, Action<string> fill)
    {
        string path = Check(folder, source), staged = $"{path}.{Random.Shared.NextInt64()}.tmp";
        Directory.CreateDirectory(staged);
        try
        {
            fill(staged);
            string names = string.Join('\n', Directory.GetFiles(staged).Select(Path.GetFileName).Order(StringComparer.Ordinal));
            DurableFile.Write(Path.Combine(staged, Manifest), file => file.Write(Encoding.UTF8.GetBytes(names + '\n')));

            // Writing may have taken minutes.
            Check(folder, source);
            string old = Path.ChangeExtension(staged, "old");
            if (Directory.Exists(path)) SystemFiles.Current.MoveDirectory(path, old);
            SystemFiles.Current.MoveDirectory(staged, path);
            if (Directory.Exists(old)) SystemFiles.Current.DiscardDirectory(old);
        }
        finally
        {
            if (Directory.Exists(staged)) SystemFiles.Current.DiscardDirectory(staged);
        }
    }
}
