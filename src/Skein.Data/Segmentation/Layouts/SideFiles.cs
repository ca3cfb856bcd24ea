using Skein.Data.Detection;
using Skein.Data.Images;

namespace Skein.Data.Segmentation;

/// <summary>The files of a folder that are not images, such as lists and class names. It remembers which have been used.</summary>
/// <param name="remote">The folder's objects; null if it is local.</param>
/// <param name="root">The folder.</param>
/// <param name="names">The files relative to it, joined by '/'.</param>
internal sealed class SideFiles(RemoteFiles? remote, string root, string[] names)
{
    private readonly HashSet<string> used = [];

    public string[] Names => names;

    public string Locate(string name) => ImageSet.Join(remote, root, name);

    /// <inheritdoc cref="AnnotatedFolder.ReadLines"/>
    public string[] ReadLines(string name) => AnnotatedFolder.SplitLines(AnnotatedFolder.Read(remote, root, name));

    public void MarkUsed(string name) => used.Add(name);

    public void NoteUnused(Action<Notice> notify) => UnusedFiles.Note(names.Except(used).Select(Locate), UnusedFiles.NoImages, notify);
}
