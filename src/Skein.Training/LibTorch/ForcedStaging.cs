using System.Collections.Concurrent;

namespace Skein.Training.LibTorch;

/// <summary>
/// Makes <see cref="HostStaging"/> treat CPU tensors like those of an accelerator, and counts its copies, so that the accelerator path can
/// be tested without one. It applies to the code that created it and the threads and tasks that this code starts, until it is disposed.
/// </summary>
internal sealed class ForcedStaging : IDisposable
{
    private static readonly AsyncLocal<ForcedStaging?> Active = new();

    private readonly ConcurrentDictionary<(string Site, bool ToHost), int> copies = new();

    public ForcedStaging() => Active.Value = this;

    /// <summary>The instance that applies to the calling code; null outside tests.</summary>
    public static ForcedStaging? Current => Active.Value;

    /// <summary>Returns how many copies in one direction a source file, named without its extension, has made.</summary>
    public int Copies(string file, bool toHost) => copies.GetValueOrDefault((file, toHost));

    public void Count(string path, bool toHost) =>
        copies.AddOrUpdate((Path.GetFileNameWithoutExtension(path), toHost), 1, static (_, count) => count + 1);

    public void Dispose() => Active.Value = null;
}
