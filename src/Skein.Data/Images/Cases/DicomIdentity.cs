using System.Text.RegularExpressions;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Images.Cases;

/// <summary>The kind of a DICOM file, and hashes of its identifiers. The default stands for a damaged file, or another format.</summary>
/// <param name="Kind">Its kind.</param>
/// <param name="Patient">See <see cref="DicomHeader.Patient"/>.</param>
/// <param name="Study">The hash of its study, or <see cref="CellKeys.Missing"/>.</param>
/// <param name="Series">The hash of its series, or <see cref="CellKeys.Missing"/>.</param>
/// <param name="IsFreeOfText">Whether its header rules out text in its pixels.</param>
internal readonly partial record struct DicomIdentity(DicomKind Kind, ulong Patient, ulong Study, ulong Series, bool IsFreeOfText)
{
    private const string Storage = "1.2.840.10008.5.1.4.1.1.", SiemensNonImage = "1.3.12.2.1107.5.9.1";

    /// <summary>The hashes by which a table may name its case.</summary>
    public IEnumerable<ulong> Identifiers => new[] { Patient, Study, Series }.Except([CellKeys.Missing]);

    /// <summary>Reads the header of a file.</summary>
    public static DicomIdentity Read(ImageEntry file)
    {
        try
        {
            DicomHeader header = file.Read(DicomFile.ReadAnyHeader);
            DicomKind kind = Classify(header);
            ulong study = CellKeys.Hash(header.ReadText(DicomTag.StudyInstanceUid));
            return new(kind, header.Patient, study, header.Series, kind == DicomKind.Image && RulesOutText(header));
        }
        catch (InvalidDataException)
        {
            // Decoding reports it.
            return default;
        }
    }

    /// <summary>Returns whether a header says that its file is no image. Missing pixels do not: the file may be truncated.</summary>
    public static bool IsDocument(DicomHeader header) =>
        header.ReadText(DicomTag.Modality) is "SR" or "PR" or "KO" or "DOC" or "REG" or "SEG" or "RTSTRUCT" or "RTPLAN"
        || header.ReadText(DicomTag.SopClass) == SiemensNonImage
        || DocumentClass().IsMatch(ReadStorageClass(header));

    private static DicomKind Classify(DicomHeader header)
    {
        if (IsDocument(header)) return DicomKind.Document;
        string type = header.ReadText(DicomTag.ImageType);
        string modality = header.ReadText(DicomTag.Modality);

        // MRI has no image type for its localizers.
        bool isNamedScout = modality == "MR" && ScoutName().IsMatch(header.ReadText(DicomTag.SeriesDescription));
        if (isNamedScout || type.Contains("LOCALIZER", StringComparison.OrdinalIgnoreCase)) return DicomKind.Scout;
        if (ScreenType().IsMatch(type)) return DicomKind.Screen;
        bool isSecondary = ReadStorageClass(header) is "7" or ['7', '.', ..] || modality == "RTDOSE";
        return isSecondary ? DicomKind.Secondary : DicomKind.Image;
    }

    // The flag is optional. Ultrasound and X-ray devices often write into the pixels without setting it, but tomographs do not.
    private static bool RulesOutText(DicomHeader header) => header.ReadText(DicomTag.BurnedInAnnotation) switch
    {
        "NO" => true,
        "" => header.ReadText(DicomTag.Modality) is "CT" or "MR" or "PT" && !IsRendered(header),
        _ => false,
    };

    private static bool IsRendered(DicomHeader header) => header.ReadInteger(DicomTag.SamplesPerPixel, 1) > 1
        || header.ReadText(DicomTag.ImageType).StartsWith(@"DERIVED\SECONDARY", StringComparison.OrdinalIgnoreCase);

    private static string ReadStorageClass(DicomHeader header)
    {
        string name = header.ReadText(DicomTag.SopClass);
        return name.StartsWith(Storage, StringComparison.Ordinal) ? name[Storage.Length..] : "";
    }

    // PS3.4, annex B: spectra, waveforms, presentation states, raw data and segmentations, value maps, reports, PDFs, and RT plans.
    [GeneratedRegex(@"^(4\.2|9|11|66|67|88|104|481\.[3-9])(\.|$)")]
    private static partial Regex DocumentClass();

    [GeneratedRegex("locali[sz]er|scout|survey|3.?pl(ane)?.?loc", RegexOptions.IgnoreCase)]
    private static partial Regex ScoutName();

    [GeneratedRegex("SCREEN.?S(AVE|HOT)|DOSE.?(INFO|REPORT)|CT_SOM[0-9] PROT", RegexOptions.IgnoreCase)]
    private static partial Regex ScreenType();
}

/// <summary>The kinds of files in an archive's export.</summary>
internal enum DicomKind
{
    Unknown,
    Image,

    /// <summary>A report, a plan or another object without an image of the patient.</summary>
    Document,

    /// <summary>An overview on which a scan was planned.</summary>
    Scout,

    /// <summary>A dose report or another screenshot.</summary>
    Screen,

    /// <summary>A secondary capture or a dose map. Many public sets store ordinary X-rays as the former.</summary>
    Secondary,
}
