namespace Skein.Training.CustomLoops.Check;

/// <summary>The stand-in for the user's files in which a checked run works. A <see cref="FileMirror"/> builds it.</summary>
/// <param name="Root">The folder that stands for the root of the file system.</param>
internal sealed record PrivateFiles(string Root)
{
    /// <summary>A file or folder of the program that was too large to copy, so that a write would reach it; null if none was.</summary>
    public string? Uncopied { get; init; }

    /// <summary>Whether entries are missing, because the system allows no symbolic links.</summary>
    public bool LacksLinks { get; init; }

    /// <summary>Returns the stand-in for a full path.</summary>
    public string Map(string path)
    {
        string volume = Path.GetPathRoot(path) ?? "";
        return Path.Join(Root, volume.Replace(':', '_') + path[volume.Length..]);
    }
}
