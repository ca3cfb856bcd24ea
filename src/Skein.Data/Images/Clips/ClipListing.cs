using Skein.Core.Files;
using Skein.Data.Images.Volumes;
using Skein.Data.Prediction;
using Skein.Data.Tables;
using Skein.Preprocessing.Video;

namespace Skein.Data.Images.Clips;

/// <summary>Finds the clips in a predictor's data. Frames have other columns than images, so only one kind is read.</summary>
/// <remarks>
/// A folder with more images than clips is read as images, unless <c>--fps</c> is given. A note counts the files that are left out.
/// </remarks>
internal static class ClipListing
{
    /// <summary>Returns the clips to read; none if images outnumber them and there is no <c>--fps</c>. Notes the kind left out.</summary>
    /// <exception cref="ArgumentException">The data is a remote clip.</exception>
    public static string[] List(string data, PredictionOptions options)
    {
        if (LocalPath.SchemeOf(data) is { } scheme)
        {
            if (!ClipNames.IsClip(data)) return [];
            throw new ArgumentException(
                $"a clip must be a local file, but this is a {scheme}:// URL: download it, or read a camera with Skein.Edge.VideoSource");
        }

        bool isPattern = !Path.Exists(data) && data.AsSpan().ContainsAny('*', '?');
        if (!isPattern && !Directory.Exists(data)) return ClipNames.IsClip(data) ? [data] : [];
        string root = LocalFiles.SplitPattern(data).Root;
        if (root != "" && !Directory.Exists(root)) return [];
        IEnumerable<string> names = LocalFiles.Enumerate(data, ImageSet.IsHidden);
        string[] clips = Locate(names.Where(ClipNames.IsClip));
        if (clips is []) return [];

        string[] images = Locate(names.Where(ImageSet.IsListed).Union(ScanNames.FindBareDicom(remote: null, root, names)));
        bool hasMoreImages = images.Length > clips.Length || images.Any(TarShard.IsShard);
        if (hasMoreImages && options.FramesPerSecond is null)
        {
            NoteUnread(clips, "clip", "images");
            return [];
        }

        if (images is not []) NoteUnread(images, "image", "clips");
        return clips;

        string[] Locate(IEnumerable<string> found) => [.. LocalFiles.InNaturalOrder(found).Select(name => LocalFiles.Join(root, name))];

        void NoteUnread(string[] files, string kind, string read) => options.Notify(NoticeCode.UnusedFile,
            $"read the {read} of {data}, and left out {Plural.Count(files.Length, kind)}, such as {files[0]}: "
            + "for those, pass a pattern that matches only them");
    }
}
