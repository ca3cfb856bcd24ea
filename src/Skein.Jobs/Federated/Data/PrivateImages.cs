using Skein.Data.Images;
using Skein.Data.Preprocessing.Splitting;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Federated.Data;

/// <summary>Refuses the private images among which one more file could change the use or the group of others.</summary>
internal static class PrivateImages
{
    /// <exception cref="InvalidDataException">A classifier would leave a training file out because of the files beside it.</exception>
    public static void CheckListing(IReadOnlyList<ImageEntry> listed)
    {
        ImageEntry[] training = [.. listed.Where(static image => image.Split is null or RowRole.Training)];
        ImageEntry[] pictures = [.. training.Intersect(ImageSplits.RemoveSources(listed, notify: static _ => { }))];
        ImageEntry[] used = ImageMasks.Remove(pictures, notify: static _ => { });
        if (training.Except(used).FirstOrDefault() is not { } unused) return;
        throw RowIsolation.Refuse($"{unused.Path} seems to be the mask or the source of another image", "move such files away");
    }

    /// <summary>Checks the unit that the files themselves give a party without <c>--group-column</c>.</summary>
    /// <exception cref="InvalidDataException">It is not the same for every file.</exception>
    public static void CheckUnit(PartySamples samples, string path)
    {
        const string Remedy = $"give each patient a folder, and pass --group-column {ImageGroups.Subfolder}";
        int scans = samples.Images!.Count(static image => image.Entry.IsDicom);
        if (scans > 0 && scans < samples.Images!.Length) throw RowIsolation.Refuse($"{path} mixes DICOM files with others", Remedy);
        if (samples.HasGroups) return;

        // With one named patient, a file of a second would regroup all volumes. With none, no single file can.
        bool namesPatient = samples.Images!.Any(static image => image.Entry.Identity?.Patient is not (null or CellKeys.Missing));
        if (namesPatient) throw RowIsolation.Refuse($"the DICOM headers of {path} do not tell patients apart", Remedy);
        if (samples.Sizes?.Contains(1) == true) throw RowIsolation.Refuse($"{path} mixes volumes with single images", Remedy);
    }
}
