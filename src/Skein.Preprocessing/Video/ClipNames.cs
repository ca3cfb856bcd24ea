namespace Skein.Preprocessing.Video;

/// <summary>Recognizes video files by their extensions.</summary>
internal static class ClipNames
{
    /// <summary>The remedy wherever a clip is given to something that reads none.</summary>
    public const string Advice = "only 'skein predict' reads video, with a detector or an image classifier. For anything else, save frames "
        + "as images in a folder for each clip, as with 'ffmpeg -i clip.mp4 -vf fps=1 frames/clip/%05d.png'";

    private static readonly HashSet<string> Extensions = new(StringComparer.OrdinalIgnoreCase)
    {
        ".mp4", ".m4v", ".mov", ".3gp", ".mkv", ".webm", ".avi", ".ts", ".mts", ".m2ts", ".mpg", ".mpeg", ".flv", ".wmv", ".asf", ".ogv",
        ".mxf", ".dav", ".h264", ".h265", ".hevc", ".mjpeg", ".mjpg", ".y4m",
    };

    public static bool IsClip(string name) => Extensions.Contains(Path.GetExtension(name));

    /// <summary>Returns the <see cref="Advice"/> as the end of an error message if any file is a clip, or else "".</summary>
    public static string AdviseOn(params IEnumerable<string> names) => names.Any(IsClip) ? $"; {Advice}" : "";
}
