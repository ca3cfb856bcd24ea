using Skein.Core.Files;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Segmentation.Layouts;
using Skein.Data.Tables;

namespace Skein.Data.Segmentation;

/// <summary>Writes predicted masks under the relative names of their images: NIfTI for NIfTI, and otherwise a PNG for each slice.</summary>
/// <param name="input">The images.</param>
/// <param name="folder">The output folder.</param>
internal sealed class MaskWriter(MaskFolder input, string folder)
{
    /// <summary>Throws if a mask would replace an input, a true mask, or the mask of another image.</summary>
    /// <exception cref="ArgumentException">It would.</exception>
    public void Check(ImageEntry[] images)
    {
        bool namesFile = ImageSet.IsImage(folder) || Path.GetExtension(folder) is ".csv" or ".parquet" or ".jsonl";
        if (File.Exists(folder) || (namesFile && !Directory.Exists(folder)))
        {
            throw new ArgumentException($"the output {folder} names a file, but a segmenter writes a mask for each image: name a folder");
        }

        // Windows and macOS ignore the case of names.
        var read = input.Files.Where(static file => file.Stored is null).Select(static file => LocalPath.Resolve(file.Path))
            .ToHashSet(StringComparer.OrdinalIgnoreCase);
        Dictionary<string, ImageEntry> written = new(StringComparer.OrdinalIgnoreCase);
        foreach (ImageEntry file in images.SelectMany(static image => image.Parts ?? [image]))
        {
            string mask = NameMask(file);
            if (!written.TryAdd(mask, file))
            {
                throw new ArgumentException($"{written[mask].Path} and {file.Path} would both get the mask {mask}: rename one");
            }

            if (!File.Exists(mask)) continue;
            bool isInput = read.Contains(LocalPath.Resolve(mask));
            if (!isInput && !MaskLayout.MayBelong(FindSubject(mask), FindSubject(file.Path))) continue;
            string role = isInput ? "is part of the input" : $"may be the true mask of {file.Path}";
            throw new ArgumentException($"the output would replace {mask}, which {role}: choose another folder");
        }

        static string FindSubject(string path) => MaskLayout.FindSubject(LocalPath.Resolve(path).Replace(Path.DirectorySeparatorChar, '/'));
    }

    /// <summary>Writes the mask of an image, given the class of each stored voxel. Returns the number of files.</summary>
    public int Write(ImageEntry image, ImageVolume view, byte[] mask, MaskClasses classes)
    {
        ImageVolume volume = (view as TurnedVolume)?.Stored ?? view;
        if (volume is NiftiVolume nifti)
        {
            string path = NameMask(image);
            bool compress = path.EndsWith(".gz", StringComparison.OrdinalIgnoreCase);
            Save(path, file => nifti.WriteMask(file, mask, classes.Values, compress));
            return 1;
        }

        int area = volume.Height * volume.Width;
        for (int slice = 0; slice < volume.Slices; slice++)
        {
            byte[] png = MaskLabels.EncodePng(classes.Decode(mask.AsSpan(slice * area, area)), volume.Height, volume.Width);
            string path = NameMask(image.Parts?[slice] ?? image);
            if (image.Parts is null && volume is DicomVolume { Slices: > 1 } frames)
            {
                path = Path.Join(Path.ChangeExtension(path, "frames"), $"{frames.FindFrame(slice) + 1:0000}.png");
            }

            Save(path, file => file.Write(png));
        }

        return volume.Slices;
    }

    private static void Save(string path, Action<FileStream> write)
    {
        Directory.CreateDirectory(Path.GetDirectoryName(Path.GetFullPath(path))!);
        DurableFile.Write(path, write);
    }

    private string NameMask(ImageEntry file)
    {
        string name = input.GetName(file);
        string stem = ImageSet.RemoveExtension(name);
        bool isNifti = name.AsSpan(stem.Length).StartsWith(".nii", StringComparison.OrdinalIgnoreCase);
        return LocalFiles.Join(folder, isNifti ? input.GetCaseName(file) + name[stem.Length..] : $"{stem}.png");
    }
}
