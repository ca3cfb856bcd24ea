using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Preprocessing.Images;

namespace Skein.Data.Segmentation.Layouts;

/// <summary>Finds the cases that nnU-Net stores with a file for each channel: <c>a_0000.nii.gz</c>, <c>a_0001.nii.gz</c>.</summary>
internal static class ChannelFiles
{
    public const string FirstSuffix = "_0000";

    /// <summary>Returns the files of each case that has several, in order.</summary>
    public static IEnumerable<ImageEntry[]> Find(IEnumerable<ImageEntry> images)
    {
        ILookup<string, ImageEntry> byStem =
            images.Where(static image => ScanNames.IsNifti(image.Path)).ToLookup(static image => ImageSet.RemoveExtension(image.Path));
        foreach (string first in byStem.Select(static same => same.Key))
        {
            if (!first.EndsWith(FirstSuffix, StringComparison.Ordinal)) continue;
            IEnumerable<string> stems = Enumerable.Range(0, byStem.Count).Select(at => $"{first[..^FirstSuffix.Length]}_{at:0000}");
            ImageEntry[] files = [.. stems.TakeWhile(byStem.Contains).Select(stem => byStem[stem].First())];

            // Other sets number their cases in this way.
            if (files.Length is > 1 and <= SliceStack.MaxModalities) yield return files;
        }
    }
}
