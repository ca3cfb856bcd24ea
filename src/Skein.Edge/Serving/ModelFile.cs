using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Edge.Serving;

/// <summary>
/// Finds out whether a model's file has changed. It is polled, because change events miss a swapped symbolic link and do not exist on
/// network or container mounts. Not thread-safe.
/// </summary>
internal sealed class ModelFile(string path)
{
    // The stamps of the last check, and of the content that needs no further look.
    private Stamp? last, settled;

    public string Path => path;

    /// <summary>
    /// Whether the last two checks found the file in the same state. Until then a writer may be at work, so a failure is expected.
    /// </summary>
    public bool IsSteady { get; private set; }

    /// <summary>Reads the file now.</summary>
    /// <exception cref="IOException">The file cannot be read.</exception>
    /// <exception cref="InvalidDataException">The file is too large, or does not match its checksum.</exception>
    public ModelContent Read()
    {
        if (Directory.Exists(path)) throw new InvalidDataException($"{path} is a folder: name the .onnx file that 'skein export' writes");
        return ModelContent.Verify(BoundedFile.ReadAllBytes(path, OnnxModel.LargestFileBytes), path);
    }

    /// <summary>Returns the file's content if it is complete and may be new; otherwise null.</summary>
    /// <inheritdoc cref="Read" path="/exception"/>
    public ModelContent? ReadIfChanged()
    {
        Stamp? previous = last;
        (IsSteady, last) = (previous is null, null);
        try
        {
            Stamp stamp = ReadStamp();
            (IsSteady, last) = (stamp == previous, stamp);
            if (stamp == settled) return null;
            // Timestamps are coarse, so a write just after a check may keep the stamp. Each version is therefore read at two checks.
            settled = IsSteady ? stamp : null;
            ModelContent content = Read();
            return content.HasChecksum || (IsSteady && ReadStamp() == stamp) ? content : null;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // A lock or a network fault passes without a change to the file.
            settled = null;
            throw;
        }
    }

    // Opening the file follows symbolic links, and makes an NFS client refresh its cached attributes.
    private Stamp ReadStamp()
    {
        using FileStream file = BoundedFile.Open(path);
        return new(file.Length, File.GetLastWriteTimeUtc(file.SafeFileHandle), SystemFiles.Current.ChangeTime(file.SafeFileHandle));
    }

    private sealed record Stamp(long Length, DateTime Written, (long, long) Changed);
}
