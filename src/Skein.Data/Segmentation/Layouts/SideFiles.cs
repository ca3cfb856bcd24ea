using Skein.Data.Detection.Annotations;
using Skein.Data.Images;
using Skein.Data.Images.Cases;

namespace Skein.Data.Segmentation.Layouts;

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
    public string[] ReadLines(string name) => AnnotatedFolder.SplitLines(AnnotatedFolder.Read(remote, root, name), Locate(name));

    /// <summary>Returns the file of this name beside a local folder, or beside the folder of a single image; or null.</summary>
    public SideFiles? FindAbove(string name)
    {
        if (remote is not null) return null;
        string start = Path.TrimEndingDirectorySeparator(Path.GetFullPath(root == "" ? "." : root));
        string? parent = Path.GetDirectoryName(File.Exists(start) ? Path.GetDirectoryName(start) : start);
        return parent is not null && File.Exists(Path.Join(parent, name)) ? new SideFiles(remote: null, parent, [name]) : null;
    }

    public void MarkUsed(string name) => used.Add(name);

    public void NoteUnused(Action<Notice> notify) => UnusedFiles.Note(names.Except(used).Select(Locate), UnusedFiles.NoImages, notify);
}
