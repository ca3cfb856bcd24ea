namespace Skein.Data.Images.Volumes;

/// <summary>Reasons why a model may not see an image, or its mask, as it should.</summary>
[Flags]
internal enum ScanFlaws
{
    None = 0,
    UnevenSlices = 1,
    Unturned = 2,
    Stretched = 4,
    GuessedScale = 8,
    DefaultSpacing = 16,
}

/// <summary>Names the images that have <see cref="ScanFlaws"/>.</summary>
internal static class ScanWarnings
{
    private const int NamedImages = 5;
    private const string Retrain = "or train a new model (in a federation, with a newly drafted schema)";

    /// <summary>Returns a warning for each kind of flaw, given this rank's images. Collective.</summary>
    public static Notice[] Describe(IEnumerable<(ImageEntry Image, ScanFlaws Flaws)> local, ReadingGroup group)
    {
        Finding[] found =
        [
            .. from one in local
               where one.Flaws != ScanFlaws.None
               from flaw in Enum.GetValues<ScanFlaws>()
               where (one.Flaws & flaw) != 0
               group one.Image.Path by flaw into paths
               select new Finding(paths.Key, paths.Count(), [.. paths.Take(NamedImages)]),
        ];
        Finding[][] ofRanks = group.AllGather(found);
        return [.. ofRanks.SelectMany(static ofRank => ofRank).GroupBy(static one => one.Flaw).Select(Describe)];
    }

    /// <summary>Warns of this rank's DICOM files that a classifier or a detector should turn, but does not. Collective.</summary>
    public static Notice[] DescribeUnturned(ImageEntry[] local, ImageShape model, ReadingGroup group)
    {
        if (model.TurnsScans) return [];
        var flaws = new ScanFlaws[local.Length];
        group.Together(() => ImageShares.InParallel(local.Length, at => flaws[at] = CheckOrientation(local[at])));
        return Describe(local.Zip(flaws), group);
    }

    private static ScanFlaws CheckOrientation(ImageEntry image)
    {
        try
        {
            if (!image.IsDicom) return ScanFlaws.None;
            DicomHeader header = image.Read(DicomFile.ReadHeader);
            return DicomVolume.TurnFirstFrame(header).IsStored ? ScanFlaws.None : ScanFlaws.Unturned;
        }
        catch (InvalidDataException)
        {
            // Decoding reports it.
            return ScanFlaws.None;
        }
    }

    private static Notice Describe(IGrouping<ScanFlaws, Finding> findings)
    {
        int count = findings.Sum(static one => one.Count);
        string names = string.Join(", ", findings.SelectMany(static one => one.Paths).Take(NamedImages));
        string images = count > NamedImages ? $"{names} and {count - NamedImages:N0} more" : names;
        return findings.Key switch
        {
            ScanFlaws.UnevenSlices => new(NoticeCode.ImageGeometry,
                $"the slices of {images} are unevenly spaced: unless the protocol changes their thickness, export each series on its own"),
            ScanFlaws.Unturned => new(NoticeCode.ImageGeometry,
                $"this model reads DICOM as it is stored, so it may swap left and right in the unusual orientation of {images}: save "
                + $"them in the standard one, {Retrain}"),
            ScanFlaws.Stretched => new(NoticeCode.ImageGeometry,
                $"this model stretches images to one shape, which distorts {images}: frame them like its training images, {Retrain}"),
            ScanFlaws.DefaultSpacing => new(NoticeCode.ImageGeometry,
                $"the pixels of {images} measure exactly 1 mm, which gives them an unusual size for this model: if they were saved with "
                + "an identity matrix, save them with their true spacing; crops whose pixels do measure 1 mm need no change"),
            _ => new(NoticeCode.ImageGeometry,
                $"the pixel spacing of {images} is absent or implausible, so they are taken to be as wide as the model's usual scan: "
                + "save them with their spacing in millimeters"),
        };
    }

    private sealed record Finding(ScanFlaws Flaw, int Count, string[] Paths);
}
