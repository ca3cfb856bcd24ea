using Skein.Core.Files;

namespace Skein.Data.Images.Streamed;

/// <summary>Some image files of a folder that one rank owns.</summary>
/// <param name="folder">Their folder.</param>
/// <param name="files">Their relative names and labels.</param>
internal sealed class FolderPart(FolderListing folder, (string Name, string? Label)[] files) : ImagePart
{
    public override IEnumerable<RemoteObject> Objects => files.Select(file => folder.FindStored(file.Name)?.Remote).OfType<RemoteObject>();

    /// <summary>Returns an image's relative name, which is the same on every host.</summary>
    public string GetName(IndexedImage image) => files[image.Number].Name;

    public override string FindPath(IndexedImage image) => folder.Locate(GetName(image));

    protected override IndexedImage[] ListImages(string? groupColumn)
    {
        var images = new IndexedImage[files.Length];
        for (int number = 0; number < images.Length; number++)
        {
            InspectName(files[number].Name, files[number].Label);
            images[number] = IndexFile(number);
            images[number].Label = files[number].Label;
            images[number].Group = ImageGroups.HashSubfolder(folder.FindSubfolder(files[number].Name), groupColumn);
        }

        return images;
    }

    protected override byte[] Fetch(IndexedImage image) => folder.FindStored(files[image.Number].Name) is { } stored
        ? ImageEntry.Reader(() => Access.Open(stored), 0, stored.Length)()
        : BoundedFile.ReadAllBytes(FindPath(image), ImageDecoder.MaxBytes);

    private IndexedImage IndexFile(int number)
    {
        string name = files[number].Name;
        try
        {
            using Stream file = folder.FindStored(name) is { } stored
                ? Access.Open(stored)
                : new FileStream(folder.Locate(name), FileMode.Open, FileAccess.Read, FileShare.Read, bufferSize: 0);
            long length = file.Length;
            var tail = new byte[MeasureTail(name, length)];
            file.Position = length - tail.Length;
            file.ReadExactly(tail);
            return Describe(number, 0, length, tail);
        }
        catch (Exception error) when (ImageEntry.IsDamage(error))
        {
            // Decoding reports it.
            return Describe(number, 0, 0, []);
        }
    }
}
