using Skein.Data.Images;
using Skein.Data.Images.Cases;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>Chooses among the series of an archive's export, where a study has several and a mask was drawn on one.</summary>
/// <remarks>
/// The mask of <c>images/7/STUDY/SERIES/</c> is <c>masks/7/STUDY/SERIES.nii.gz</c>. It can also be <c>masks/7.nii.gz</c>, if exactly one
/// series in <c>images/7/</c> has the size of that mask.
/// </remarks>
internal static class SeriesMasks
{
    /// <summary>Returns the images without the other series of the patients and studies that have a mask, and counts those.</summary>
    public static MaskedImage[] RemoveOthers(MaskedImage[] images, Action<Notice> notify)
    {
        MaskedImage[] masked = Array.FindAll(images, HasWholeMask);
        HashSet<ulong> studies = [.. masked.Select(FindStudy).Except([CellKeys.Missing])];
        MaskedImage[] misfits = [.. masked.GroupBy(static one => one.Masks[0]).SelectMany(FindMisfits)];
        MaskedImage[] unmasked = Array.FindAll(images, one => one.Masks is [] && studies.Contains(FindStudy(one)));
        UnusedFiles.Note(MaskedImages.ListEntries(misfits), "of series whose size differs from that of their case's mask", notify);
        UnusedFiles.Note(MaskedImages.ListEntries(unmasked), "of series without a mask, in studies that have one", notify);
        return [.. images.ExceptBy(MaskedImages.ListEntries([.. misfits, .. unmasked]), static one => one.Image)];
    }

    private static bool HasWholeMask(MaskedImage one) => one is { Image.IsDicom: true, Masks: [var mask] } && ScanNames.IsNifti(mask.Path);

    private static ulong FindStudy(MaskedImage one) => one.Image.Identity?.Study ?? CellKeys.Missing;

    // If none fits, the longest stays, so that reading names both sizes.
    private static IEnumerable<MaskedImage> FindMisfits(IGrouping<ImageEntry, MaskedImage> users)
    {
        if (users.Count() == 1) return [];
        int[] sides = MeasureSides(users.Key);
        ILookup<bool, MaskedImage> fit = users.ToLookup(one => MeasureSides(one.Image).SequenceEqual(sides));
        return fit[true].Any() ? fit[false] : users.OrderByDescending(static one => one.Image.Files.Length).Skip(1);
    }

    // In any orientation.
    private static int[] MeasureSides(ImageEntry image)
    {
        try
        {
            (int slices, int height, int width) = image.MeasureVolume();
            return [.. new[] { slices, height, width }.Order()];
        }
        catch (InvalidDataException)
        {
            return [];
        }
    }
}
