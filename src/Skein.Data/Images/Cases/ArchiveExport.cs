using Skein.Data.Images.Volumes;

namespace Skein.Data.Images.Cases;

/// <summary>Separates the images of an archive's export from the scouts, screens and reports that come with them.</summary>
/// <remarks>
/// Reports, plans, presentation states and DICOM-SEG are recognized by their SOP class or modality. A scout has the image type LOCALIZER
/// or, for MRI, a series description such as "localizer" or "survey". A dose screen or screenshot has an image type such as SCREEN SAVE.
/// Scouts and screens are kept if their split has no other DICOM images. Other secondary captures and dose maps are kept if their study has
/// no ordinary images.
/// <para>
/// A file that is labeled individually, with a box, a mask or a row in a table of labels, is never skipped.
/// </para>
/// </remarks>
internal static class ArchiveExport
{
    /// <summary>Gives each DICOM file its <see cref="ImageEntry.Identity"/>, on all cores.</summary>
    /// <param name="images">Any images.</param>
    /// <param name="owners">The ranks that own the images, for a collective call; null to read all headers here.</param>
    public static void Identify(IReadOnlyList<ImageEntry> images, ReadingGroup? owners = null)
    {
        ImageEntry[] files = [.. images.Where(static image => image.IsDicom)];
        if (files is []) return;
        foreach (ImageEntry image in images) image.IsInArchive = true;
        var found = new DicomIdentity[files.Length];
        if (owners is null) ImageShares.InParallel(files.Length, at => found[at] = Read(files[at]));
        else found = ImageShares.Map(files, owners, at => Read(files[at]));
        foreach ((ImageEntry file, DicomIdentity identity) in files.Zip(found)) file.Identity = identity;
    }

    /// <summary>Returns the images without those extras, and counts each kind. A set that has only scouts or screens keeps them.</summary>
    /// <param name="images">Any images. Those that the user has labeled one by one always stay.</param>
    /// <param name="notify">Takes the counts, or null.</param>
    /// <param name="owners">As for <see cref="Identify"/>.</param>
    public static ImageEntry[] RemoveExtras(IReadOnlyList<ImageEntry> images, Action<Notice>? notify, ReadingGroup? owners = null)
    {
        if (!images.Any(static image => image.IsDicom)) return [.. images];
        Identify(images, owners);
        DicomIdentity[] all = [.. images.Select(static image => image.Identity).OfType<DicomIdentity>()];
        var studies = all.Where(static one => one.Kind == DicomKind.Image).Select(static one => (one.Patient, one.Study)).ToHashSet();
        bool hasImages = all.Any(static one => one.Kind is DicomKind.Image or DicomKind.Secondary);
        ILookup<string?, ImageEntry> byReason = images.ToLookup(image => image.IsChosen ? null : FindObjection(image.Identity));

        // Decoding then refuses the reports by name.
        if (!byReason.Contains(null)) return [.. images];
        foreach (IGrouping<string?, ImageEntry> extras in byReason)
        {
            if (extras.Key is { } reason) UnusedFiles.Note(extras, reason, notify);
        }

        return [.. byReason[null]];

        string? FindObjection(DicomIdentity? file) => file switch
        {
            { Kind: DicomKind.Document } => "DICOM reports and other objects that are not images",
            { Kind: DicomKind.Scout } when hasImages => "scouts or localizers",
            { Kind: DicomKind.Screen } when hasImages => "dose reports or other screen captures",
            { Kind: DicomKind.Secondary } one when studies.Contains((one.Patient, one.Study)) =>
                "secondary captures or dose maps beside their study's images",
            _ => null,
        };
    }

    /// <summary>The same for the input of a prediction, whose headers the ranks divide. Collective.</summary>
    public static ImageEntry[] RemoveExtras(IReadOnlyList<ImageEntry> images, string name, ReadingGroup group, Action<Notice> notify)
    {
        bool divides = !group.HasLocalData && group.Total(images.Count(static image => image.IsDicom)) > 0;
        return divides
            ? RemoveExtras(ImageShares.Assign([.. images], name, group), notify, group)
            : group.Together(() => RemoveExtras(images, notify));
    }

    /// <summary>Requires of private images that each file's own header decides whether it is an extra.</summary>
    /// <exception cref="InvalidDataException">A file is kept or left out because of the others.</exception>
    public static void CheckIsolation(ImageEntry[] images)
    {
        ImageEntry[] kept = RemoveExtras(images, notify: null);
        if (Array.Find(kept, static one => one is { IsChosen: false, Identity.Kind: DicomKind.Scout or DicomKind.Screen }) is { } scout)
        {
            throw RowIsolation.Refuse($"one ordinary scan would displace all scouts and screens, such as {scout.Path}", "save them as PNG");
        }

        if (images.Except(kept).FirstOrDefault(static one => one.Identity is { Kind: DicomKind.Secondary }) is { } capture)
        {
            throw RowIsolation.Refuse($"{capture.Path} is a secondary capture beside its study's images", "move such files away");
        }
    }

    /// <summary>Returns whether a report must not show an image, because a patient's name may be burned into its pixels.</summary>
    public static bool MayShowText(ImageEntry image) => image.Files.Any(static file =>
    {
        if (file.IsDicom) return !Read(file).IsFreeOfText;

        // A picture among DICOM files is often a viewer's preview, with its captions. An unknown extension may be DICOM's.
        return (file.IsInArchive && !ScanNames.IsNifti(file.Path)) || !ImageSet.IsImage(file.Path);
    });

    private static DicomIdentity Read(ImageEntry image) => image.Identity ?? DicomIdentity.Read(image.Files[0]);
}
