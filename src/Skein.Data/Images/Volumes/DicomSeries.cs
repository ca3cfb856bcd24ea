using System.Numerics;

namespace Skein.Data.Images.Volumes;

/// <summary>Assembles volumes from DICOM files that each hold one slice.</summary>
/// <remarks>A series lies in one folder, and its slices are ordered by position. Several slices at one position are refused.</remarks>
internal static class DicomSeries
{
    private const float ParallelCosine = 0.999f;

    /// <summary>
    /// Replaces the parallel slices of each series in a folder by one entry with <see cref="ImageEntry.Parts"/>. Its path is the folder's,
    /// or its first slice's if the folder has other images too. Any other entry stays, also a damaged one, which fails when it is opened.
    /// </summary>
    public static ImageEntry[] Join(IReadOnlyList<ImageEntry> images)
    {
        Dictionary<ImageEntry, ImageEntry> volumes = [];
        foreach (IGrouping<string, ImageEntry> folder in images.GroupBy(FindFolder))
        {
            ImageEntry[] files = [.. folder];
            foreach (Slice[] stack in FindStacks(files).Where(static stack => stack.Length > 1))
            {
                ImageEntry[] parts = Array.ConvertAll(DicomHeader.Sort(stack, static slice => slice.Header), static slice => slice.File);
                ImageEntry volume = CreateEntry(parts.Length == files.Length && folder.Key != "" ? folder.Key : parts[0].Path, parts);
                foreach (ImageEntry part in parts) volumes[part] = volume;
            }
        }

        return [.. images.Select(image => volumes.GetValueOrDefault(image, image)).Distinct()];
    }

    /// <exception cref="InvalidDataException">A slice is damaged or unsupported, or the series is too large.</exception>
    public static DicomVolume Open(ImageEntry[] parts)
    {
        var frames = new DicomFrame[parts.Length];
        for (int at = 0; at < parts.Length; at++) frames[at] = parts[at].Read(ReadSlice);
        bool isInterleaved = DicomHeader.RepeatPositions(frames.Select(static frame => frame.Header));
        if (isInterleaved) throw parts[0].Undecodable(DicomHeader.SeveralVolumes());
        return new(frames);

        DicomFrame ReadSlice(Stream file)
        {
            DicomFrame frame = DicomFile.ReadFrames(file)[0];
            DicomFrame first = frames[0] ?? frame;
            ScanBytes.CheckSize(frame.Header.Size with { Slices = parts.Length }, frame.Format.PixelBytes);
            if (frame.Header.Size == first.Header.Size && frame.Format.Channels == first.Format.Channels) return frame;
            throw new InvalidDataException("its size or its colors differ from those of the other slices of its series");
        }
    }

    private static string FindFolder(ImageEntry image) => image.Path[..^Path.GetFileName(image.Path).Length].TrimEnd('/', '\\');

    // A series may include a localizer in another plane.
    private static IEnumerable<Slice[]> FindStacks(ImageEntry[] files)
    {
        var slices = new Slice?[files.Length];
        ImageShares.InParallel(files.Length, at => slices[at] = ReadPlace(files[at]));
        foreach (var series in slices.OfType<Slice>().GroupBy(static one => (one.Header.Patient, one.Header.Series, one.Header.Size)))
        {
            foreach (var stack in series.GroupBy(slice => series.First(other => other == slice || other.IsParallelTo(slice))))
            {
                yield return [.. stack];
            }
        }
    }

    private static Slice? ReadPlace(ImageEntry file)
    {
        if (!ScanNames.IsDicom(file.Path)) return null;
        try
        {
            DicomHeader header = file.Read(DicomFile.ReadHeader);
            return header is { Size.Slices: 1, Position: not null } ? new(file, header, header.Directions[2]) : null;
        }
        catch (InvalidDataException)
        {
            return null;
        }
    }

    private static ImageEntry CreateEntry(string path, ImageEntry[] parts) => new(path, parts[0].Label)
    {
        Parts = parts,
        File = parts[0].File,
        Stored = parts[0].Stored,
        Split = parts[0].Split,
        SplitFolder = parts[0].SplitFolder,
        Group = parts[0].Group,
        IsChosen = parts[0].IsChosen,
        Identity = parts[0].Identity,
    };

    private sealed record Slice(ImageEntry File, DicomHeader Header, Vector3 Normal)
    {
        public bool IsParallelTo(Slice other) => Vector3.Dot(Normal, other.Normal) > ParallelCosine;
    }
}
