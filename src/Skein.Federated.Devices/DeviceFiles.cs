using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Federated.Devices;

/// <summary>Makes every change to a device's state directory, each of them atomically, so that a test can cut the power at each.</summary>
internal static class DeviceFiles
{
    /// <summary>Called with the file's path before and after each change.</summary>
    internal static AsyncLocal<Action<string>?> Observer { get; } = new();

    /// <inheritdoc cref="DurableFile.Write(string, Action{FileStream}, bool)"/>
    public static void Write(string path, Action<FileStream> write, bool ownerOnly = false)
    {
        Observer.Value?.Invoke(path);
        DurableFile.Write(path, write, ownerOnly);
        Observer.Value?.Invoke(path);
    }

    /// <summary>Deletes a file if it exists.</summary>
    public static void Delete(string path)
    {
        if (!File.Exists(path)) return;
        Observer.Value?.Invoke(path);
        SystemFiles.Current.Delete(path);
        Observer.Value?.Invoke(path);
    }

    /// <summary>Deletes the temporary files of writes that a crash interrupted. The caller must hold the directory's lock.</summary>
    internal static void DeleteUnfinished(string folder)
    {
        foreach (string path in Directory.GetFiles(folder, "*.*.tmp"))
        {
            string suffix = Path.GetExtension(Path.GetFileNameWithoutExtension(path));
            if (suffix.Length > 1 && ulong.TryParse(suffix.AsSpan(1), out _)) File.Delete(path);
        }
    }
}
