using Skein.Core.Platform;

namespace Skein.Core.Files;

/// <summary>A new directory in the system's temporary folder. Disposing deletes it with its content.</summary>
internal sealed class TemporaryDirectory(string prefix) : IDisposable
{
    public string FullPath { get; } = Directory.CreateTempSubdirectory(prefix).FullName;

    public string PathOf(string name) => Path.Combine(FullPath, name);

    public void Dispose() => SystemFiles.Current.DiscardDirectory(FullPath);
}
